/* Moves the store of the story with the calls that no move can leave out, and nothing around them:
 *
 *   floor take EPOCH NODE    on the node that will serve; what the workload is to name itself by
 *   floor leave ADDRESS      on the node that serves; the address of the other one
 *
 * The first waits until the second has let go. Each call is told with what it took, as `failover --json` tells its
 * steps. DRBD 8.4 only.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <linux/genetlink.h>
#include <lxc/lxccontainer.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <time.h>
#include <unistd.h>

#define STORE "/srv/store1"
#define LXCPATH STORE "/containers"
#define DEVICE "/dev/drbd0"
#define PORT 7700
#define SECONDS 20

/* linux/drbd_genl.h */
enum { ADM_PRIMARY = 14, ADM_SECONDARY = 15 };
/* What the driver answers to a change of roles: a state that was reached, or NO_ERROR. */
enum { TWO_PRIMARIES = -1, NO_ERROR = 101 };

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static void told(const char *what, double since)
{
    printf("{\"event\":\"step\",\"step\":\"bare\",\"text\":\"%s\",\"ms\":%.0f,\"outcome\":\"done\"}\n", what, now() - since);
    fflush(stdout);
}

static void fail(const char *what)
{
    fprintf(stderr, "%s: %s\n", what, strerror(errno));
    exit(1);
}

static void pause_ms(int ms)
{
    usleep(ms * 1000);
}

struct message {
    struct nlmsghdr nl;
    struct genlmsghdr genl;
    union {
        struct {
            struct nlattr head;
            char name[8];
        } family;
        struct {
            uint32_t minor;
            int32_t code;
        } drbd;
        char room[4096];
    };
};

/* Sends a request of `length` bytes after the generic header, and leaves the answer in its place. */
static void ask(int fd, int family, int command, struct message *message, int length)
{
    message->nl = (struct nlmsghdr){ NLMSG_HDRLEN + GENL_HDRLEN + length, family, NLM_F_REQUEST, 1, 0 };
    message->genl = (struct genlmsghdr){ command, 1, 0 };
    if (send(fd, message, message->nl.nlmsg_len, 0) < 0)
        fail("send");
    if (recv(fd, message, sizeof *message, 0) < 0)
        fail("recv");
    if (message->nl.nlmsg_type == NLMSG_ERROR) {
        errno = -((struct nlmsgerr *)NLMSG_DATA(&message->nl))->error;
        fail("netlink");
    }
}

static int drbd(int fd)
{
    struct message message = { .family = { { NLA_HDRLEN + 5, CTRL_ATTR_FAMILY_NAME }, "drbd" } };
    ask(fd, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, &message, NLA_HDRLEN + 8);
    char *end = (char *)&message + message.nl.nlmsg_len;
    for (char *at = message.room; at < end;) {
        struct nlattr *attribute = (struct nlattr *)at;
        if (attribute->nla_type == CTRL_ATTR_FAMILY_ID)
            return *(uint16_t *)(at + NLA_HDRLEN);
        at += NLA_ALIGN(attribute->nla_len);
    }
    errno = ENOENT;
    fail("drbd");
    return 0;
}

static void become(int fd, int family, int role)
{
    for (;;) {
        struct message message = { .drbd = { 0, 0 } };
        ask(fd, family, role, &message, sizeof message.drbd);
        int code = message.drbd.code;
        if (code == NO_ERROR || (code > 0 && code < NO_ERROR))
            return;
        /* The other node's word that it is Secondary is still on its way. */
        if (code != TWO_PRIMARIES) {
            fprintf(stderr, "DRBD refuses with %d\n", code);
            exit(1);
        }
        pause_ms(1);
    }
}

static struct lxc_container *container(void)
{
    void *liblxc = dlopen("liblxc.so.1", RTLD_NOW);
    if (!liblxc) {
        fprintf(stderr, "%s\n", dlerror());
        exit(1);
    }
    struct lxc_container *(*open)(const char *, const char *) = dlsym(liblxc, "lxc_container_new");
    struct lxc_container *found = open("app", LXCPATH);
    if (!found || !found->is_defined(found))
        fail("lxc_container_new");
    return found;
}

static void leave(int fd, int family, struct sockaddr_in *address, const char *other)
{
    if (inet_pton(AF_INET, other, &address->sin_addr) != 1)
        fail(other);
    int taker;
    for (;;) {
        taker = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
        if (!connect(taker, (struct sockaddr *)address, sizeof *address))
            break;
        close(taker);
        pause_ms(20);
    }
    struct lxc_container *app = container();
    double since = now();
    if (!app->shutdown(app, SECONDS))
        fail("shutdown");
    told("floor: stop", since);
    since = now();
    /* The monitor ends after it has said that the container has. */
    while (umount2(STORE, 0)) {
        if (errno != EBUSY)
            fail("umount");
        pause_ms(1);
    }
    told("floor: umount", since);
    since = now();
    become(fd, family, ADM_SECONDARY);
    close(taker);
    told("floor: secondary", since);
}

static void take(int fd, int family, struct sockaddr_in *address, const char *epoch, const char *node)
{
    char variable[256], byte;
    int yes = 1, listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    if (bind(listener, (struct sockaddr *)address, sizeof *address) || listen(listener, 1))
        fail("listen");
    int leaver = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    if (leaver < 0 || read(leaver, &byte, 1) < 0)
        fail("read");
    double since = now();
    become(fd, family, ADM_PRIMARY);
    told("floor: primary", since);
    since = now();
    if (mount(DEVICE, STORE, "btrfs", 0, NULL))
        fail("mount");
    told("floor: mount", since);
    since = now();
    struct lxc_container *app = container();
    snprintf(variable, sizeof variable, "FAILOVER_EPOCH=%s", epoch);
    app->set_config_item(app, "lxc.environment", variable);
    snprintf(variable, sizeof variable, "FAILOVER_NODE=%s", node);
    app->set_config_item(app, "lxc.environment", variable);
    app->want_daemonize(app, true);
    app->want_close_all_fds(app, true);
    if (!app->start(app, 0, NULL))
        fail("start");
    told("floor: start", since);
}

int main(int count, char **arguments)
{
    struct sockaddr_nl kernel = { .nl_family = AF_NETLINK };
    struct sockaddr_in address = { .sin_family = AF_INET, .sin_port = htons(PORT) };
    int fd = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_GENERIC);
    if (fd < 0 || bind(fd, (struct sockaddr *)&kernel, sizeof kernel))
        fail("socket");
    int family = drbd(fd);
    if (count == 3 && !strcmp(arguments[1], "leave"))
        leave(fd, family, &address, arguments[2]);
    else if (count == 4 && !strcmp(arguments[1], "take"))
        take(fd, family, &address, arguments[2], arguments[3]);
    else
        return 2;
    return 0;
}

# `listen ADDRESS/PROTOCOL/PORT...` answers on the free ones of these ports from a child, and prints its id. The child ends
# after five minutes at the latest. `probe` prints those of its arguments that do not answer.
use IO::Socket::IP;
use IO::Select;
my $mode = shift;
my @sockets;
for (@ARGV) {
    my ($host, $protocol, $port) = split "/";
    if ($mode eq "listen") {
        my @stream = $protocol eq "tcp" ? (Listen => 16, ReuseAddr => 1) : ();
        my $socket = IO::Socket::IP->new(LocalHost => $host, LocalPort => $port, Proto => $protocol, @stream);
        $socket ? push @sockets, $socket : print "busy=$_\n";
        next;
    }
    my $socket = IO::Socket::IP->new(PeerHost => $host, PeerPort => $port, Proto => $protocol, Timeout => 3);
    my $is_open = $socket && $protocol eq "tcp";
    for my $try (1 .. 3) {
        $is_open ||= $socket && $socket->send("?") && IO::Select->new($socket)->can_read(1) && defined $socket->recv(my $reply, 1);
    }
    print "blocked=$_\n" unless $is_open;
}
exit if $mode ne "listen";
if (my $child = fork) {
    print "listener=$child\n";
    exit;
}
close $_ for STDIN, STDOUT, STDERR;
alarm 300;
while (my @ready = IO::Select->new(@sockets)->can_read) {
    $_->socktype == SOCK_STREAM ? $_->accept : $_->send("!", 0, $_->recv(my $request, 1)) for @ready;
}

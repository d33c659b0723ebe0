//! Messages of rtnetlink as bytes, with neli's types.
//!
//! neli trusts the lengths in headers and error messages, and panics if they
//! are too small. So these two are checked here before neli reads the content.

use std::ffi::CStr;
use std::io::Cursor;
use std::net::IpAddr;

use neli::attr::Attribute;
use neli::consts::nl::{NlmF, Nlmsg, NlmsgerrAttr};
use neli::consts::rtnl::{Ifa, Iff, Ifla, IflaInfo, RtAddrFamily, RtScope, RtaType, Rtm};
use neli::err::{DeError, NlmsghdrAck};
use neli::nl::{NlPayload, NlmsghdrBuilder};
use neli::rtnl::{Ifaddrmsg, IfaddrmsgBuilder, Ifinfomsg, IfinfomsgBuilder, Rtattr, RtattrBuilder};
use neli::types::{Buffer, GenlBuffer, RtBuffer};
use neli::{FromBytes, FromBytesWithInput, Size, ToBytes};

use super::types::{Cidr, Link, MacAddress, OperState};

/// `struct nlmsghdr`, linux/netlink.h: length, type, flags, sequence, port.
const HEADER: usize = 16;

/// A request in the kernel's format.
pub(crate) fn request<P: Size + ToBytes>(
    kind: Rtm,
    flags: NlmF,
    payload: P,
    sequence: u32,
) -> Vec<u8> {
    let message = NlmsghdrBuilder::default()
        .nl_type(kind)
        .nl_flags(flags | NlmF::REQUEST)
        .nl_seq(sequence)
        .nl_payload(NlPayload::Payload(payload))
        .build()
        .expect("no field is left out");
    let mut bytes = Cursor::new(Vec::new());
    message.to_bytes(&mut bytes).expect("memory can be written");
    bytes.into_inner()
}

/// An attribute. Values here are names and addresses, far below the 64 KiB that fit.
pub(crate) fn attr<T: RtaType>(kind: T, value: impl Size + ToBytes) -> Rtattr<T, Buffer> {
    RtattrBuilder::default()
        .rta_type(kind)
        .rta_payload(value)
        .build()
        .expect("no field is left out")
}

/// Several attributes, as a message or another attribute holds them.
pub(crate) fn attrs<T, const N: usize>(attrs: [Rtattr<T, Buffer>; N]) -> RtBuffer<T, Buffer> {
    attrs.into_iter().collect()
}

/// A link by its number, or 0, and the changes to it.
pub(crate) fn link(index: u32, attrs: RtBuffer<Ifla, Buffer>) -> Ifinfomsg {
    flags(index, Iff::empty(), Iff::empty(), attrs)
}

/// A link, where the flags in `change` get the values in `flags`.
pub(crate) fn flags(
    index: u32,
    flags: Iff,
    change: Iff,
    attrs: RtBuffer<Ifla, Buffer>,
) -> Ifinfomsg {
    IfinfomsgBuilder::default()
        .ifi_family(RtAddrFamily::Unspecified)
        .ifi_index(index.cast_signed())
        .ifi_flags(flags)
        .ifi_change(change)
        .rtattrs(attrs)
        .build()
        .expect("no field is left out")
}

/// The body of a message about a link as the port of a bridge.
pub(crate) fn port(index: u32, attrs: RtBuffer<Ifla, Buffer>) -> Ifinfomsg {
    /// `AF_BRIDGE`, linux/socket.h.
    const BRIDGE: u8 = 7;
    IfinfomsgBuilder::default()
        .ifi_family(RtAddrFamily::from(BRIDGE))
        .ifi_index(index.cast_signed())
        .rtattrs(attrs)
        .build()
        .expect("no field is left out")
}

/// An address of a link, or all addresses.
pub(crate) fn address(
    link: u32,
    family: RtAddrFamily,
    prefix: u8,
    attrs: RtBuffer<Ifa, Buffer>,
) -> Ifaddrmsg {
    IfaddrmsgBuilder::default()
        .ifa_family(family)
        .ifa_prefixlen(prefix)
        .ifa_scope(RtScope::Universe)
        .ifa_index(link)
        .rtattrs(attrs)
        .build()
        .expect("no field is left out")
}

/// A message received.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// Part of an answer: its type and its content.
    Part {
        kind: Rtm,
        body: &'a [u8],
        interrupted: bool,
    },
    /// The end of a dump, and whether it was interrupted.
    Done { errno: i32, interrupted: bool },
    /// Success (0), or an errno with the kernel's text.
    Answer { errno: i32, text: Option<String> },
    /// The kernel lost something.
    Overrun,
}

/// Not a valid message; the position where it begins.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) usize);

/// Splits a datagram into messages, without answers to other requests.
pub(crate) fn messages(datagram: &[u8], sequence: u32) -> Result<Vec<Message<'_>>, Malformed> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < datagram.len() {
        let bytes = &datagram[at..];
        // The type's name is misleading: this is only the header.
        let header = NlmsghdrAck::<u16>::from_bytes(&mut Cursor::new(bytes));
        let header = header.map_err(|_| Malformed(at))?;
        let length = *header.nl_len() as usize;
        let body = bytes.get(HEADER..length).ok_or(Malformed(at))?;
        let interrupted = header.nl_flags().contains(NlmF::DUMP_INTR);
        if *header.nl_seq() == sequence {
            found.push(match Nlmsg::from(*header.nl_type()) {
                Nlmsg::Error => answer(body, *header.nl_flags()).ok_or(Malformed(at))?,
                Nlmsg::Done => {
                    // Some kernels omit the number.
                    let errno = i32::from_bytes(&mut Cursor::new(body)).unwrap_or(0);
                    Message::Done {
                        errno: errno.checked_neg().ok_or(Malformed(at))?,
                        interrupted,
                    }
                }
                Nlmsg::Overrun => Message::Overrun,
                _ => Message::Part {
                    kind: (*header.nl_type()).into(),
                    body,
                    interrupted,
                },
            });
        }
        at += length.next_multiple_of(4);
    }
    Ok(found)
}

/// `struct nlmsgerr`: errno, then the request or its header, then attributes.
fn answer(body: &[u8], flags: NlmF) -> Option<Message<'static>> {
    let errno = i32::from_bytes(&mut Cursor::new(body))
        .ok()?
        .checked_neg()?;
    let mut text = None;
    if flags.contains(NlmF::ACK_TLVS) {
        let echoed = u32::from_bytes(&mut Cursor::new(body.get(4..)?)).ok()? as usize;
        let skip = if flags.contains(NlmF::CAPPED) || errno == 0 {
            HEADER
        } else {
            echoed.checked_next_multiple_of(4)?
        };
        let attrs: GenlBuffer<NlmsgerrAttr, Buffer> = read(body.get(4..)?.get(skip..)?).ok()?;
        let mut attrs = attrs.iter();
        text = attrs
            .find(|attr| *attr.nla_type().nla_type() == NlmsgerrAttr::Msg)
            .map(|attr| string(attr.nla_payload()));
    }
    Some(Message::Answer { errno, text })
}

/// Reads a value that must use all of `bytes`.
fn read<T: FromBytesWithInput<Input = usize>>(bytes: &[u8]) -> Result<T, DeError> {
    T::from_bytes_with_input(&mut Cursor::new(bytes), bytes.len())
}

/// A string up to its NUL. Names of interfaces are bytes, but every tool treats
/// them as text; what is not UTF-8 is replaced.
fn string(value: &Buffer) -> String {
    let value = value.as_ref();
    let bytes = CStr::from_bytes_until_nul(value).map_or(value, CStr::to_bytes);
    String::from_utf8_lossy(bytes).into_owned()
}

/// A link from a list. `None` if the message lacks a part.
pub(crate) fn read_link(body: &[u8]) -> Option<Link> {
    let message: Ifinfomsg = read(body).ok()?;
    let flags = message.ifi_flags();
    let mut link = Link {
        index: message.ifi_index().cast_unsigned(),
        name: String::new(),
        up: flags.contains(Iff::UP),
        running: flags.contains(Iff::RUNNING),
        oper_state: OperState::Unknown,
        mac: None,
        mtu: None,
        kind: None,
        master: None,
        peer: None,
        addresses: Vec::new(),
    };
    for attr in message.rtattrs().iter() {
        let value = attr.rta_payload();
        let number = || attr.get_payload_as::<u32>().ok();
        match attr.rta_type() {
            Ifla::Ifname => link.name = string(value),
            Ifla::Address => link.mac = value.as_ref().try_into().ok().map(MacAddress::new),
            Ifla::Mtu => link.mtu = Some(number()?),
            Ifla::Link => link.peer = Some(number()?),
            Ifla::Master => link.master = Some(number()?),
            Ifla::Operstate => link.oper_state = (*value.as_ref().first()?).into(),
            Ifla::Linkinfo => {
                let info = attr.get_attr_handle().ok()?;
                let kind = info.get_attribute(IflaInfo::Kind);
                link.kind = kind.map(|kind| string(kind.rta_payload()));
            }
            _ => {}
        }
    }
    Some(link)
}

/// The ID of the namespace that has the peer of a link, if that is another one.
pub(crate) fn read_peer_namespace(body: &[u8]) -> Option<i32> {
    let message: Ifinfomsg = read(body).ok()?;
    let mut attrs = message.rtattrs().iter();
    let id = attrs.find(|attr| *attr.rta_type() == Ifla::LinkNetnsid)?;
    id.get_payload_as().ok()
}

/// `None` if it lacks a part. `Some(None)` if it is not an IP address.
#[expect(clippy::option_option, reason = "two answers that differ")]
pub(crate) fn read_address(body: &[u8]) -> Option<Option<(u32, Cidr)>> {
    let message: Ifaddrmsg = read(body).ok()?;
    let attrs = message.rtattrs().get_attr_handle();
    // On a point-to-point link, the other attribute is the remote address.
    let local = attrs.get_attribute(Ifa::Local);
    let Some(attr) = local.or_else(|| attrs.get_attribute(Ifa::Address)) else {
        return Some(None);
    };
    let bytes = attr.rta_payload().as_ref();
    let address: Option<IpAddr> = match message.ifa_family() {
        RtAddrFamily::Inet => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        RtAddrFamily::Inet6 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    };
    let cidr = address.and_then(|address| Cidr::new(address, *message.ifa_prefixlen()).ok());
    Some(cidr.map(|cidr| (*message.ifa_index(), cidr)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    /// A veth as the kernel lists it.
    fn veth() -> Vec<u8> {
        let info = attrs([attr(IflaInfo::Kind, "veth")]);
        let mut veth = attrs([attr(Ifla::Ifname, "ve0"), attr(Ifla::Linkinfo, info)]);
        veth.push(attr(Ifla::Address, [2u8, 0, 0, 0, 0, 1]));
        veth.push(attr(Ifla::Mtu, 1500u32));
        veth.push(attr(Ifla::Operstate, 6u8));
        // One without a name here.
        veth.push(attr(Ifla::from(999), 7u64));
        request(
            Rtm::Newlink,
            NlmF::MULTI,
            flags(7, Iff::UP, Iff::empty(), veth),
            9,
        )
    }

    fn address_of_it() -> Vec<u8> {
        let both = attrs(
            [(Ifa::Address, 1u8), (Ifa::Local, 2)].map(|(kind, last)| attr(kind, [10, 1, 0, last])),
        );
        let message = address(7, RtAddrFamily::Inet, 24, both);
        request(Rtm::Newaddr, NlmF::MULTI, message, 9)
    }

    /// `EEXIST` with the request and a text, as the kernel answers it.
    fn refusal() -> Vec<u8> {
        let mut body = (-17i32).to_ne_bytes().to_vec();
        body.extend(request(
            Rtm::Newlink,
            NlmF::ACK,
            link(0, RtBuffer::new()),
            9,
        ));
        let mut text = Cursor::new(Vec::new());
        attr(u16::from(NlmsgerrAttr::Msg), "name taken")
            .to_bytes(&mut text)
            .unwrap();
        body.extend(text.into_inner());
        message(2, NlmF::ACK_TLVS, &body)
    }

    /// A message of any content.
    fn message(kind: u16, flags: NlmF, body: &[u8]) -> Vec<u8> {
        let mut bytes = request(kind.into(), NlmF::empty(), body, 9);
        bytes[6..8].copy_from_slice(&flags.bits().to_ne_bytes());
        bytes
    }

    /// The body of the only message.
    fn body(bytes: &[u8]) -> &[u8] {
        match messages(bytes, 9).unwrap()[..] {
            [
                Message::Part {
                    body,
                    interrupted: false,
                    ..
                },
            ] => body,
            ref other => panic!("{other:?}"),
        }
    }

    /// `ip link add ve0 type veth peer name ve1` has these bytes, by linux/rtnetlink.h.
    #[test]
    #[cfg(target_endian = "little")]
    fn a_veth_request_has_the_bytes_that_rtnetlink_defines() {
        let end = attr(1u16, link(0, attrs([attr(Ifla::Ifname, "ve1")])));
        let info = attrs([
            attr(IflaInfo::Kind, "veth"),
            attr(IflaInfo::Data, attrs([end])),
        ]);
        let veth = attrs([attr(Ifla::Ifname, "ve0"), attr(Ifla::Linkinfo, info)]);
        let flags = NlmF::CREATE | NlmF::EXCL | NlmF::ACK;
        let expected = [
            &[88, 0, 0, 0, 16, 0, 5, 6, 1, 0, 0, 0, 0, 0, 0, 0][..], // nlmsghdr
            &[0; 16],                                                // ifinfomsg
            &[8, 0, 3, 0, b'v', b'e', b'0', 0],                      // IFLA_IFNAME
            &[48, 0, 18, 0],                                         // IFLA_LINKINFO
            &[9, 0, 1, 0, b'v', b'e', b't', b'h', 0, 0, 0, 0],       // IFLA_INFO_KIND
            &[32, 0, 2, 0],                                          // IFLA_INFO_DATA
            &[28, 0, 1, 0],                                          // VETH_INFO_PEER
            &[0; 16],                                                // ifinfomsg
            &[8, 0, 3, 0, b'v', b'e', b'1', 0],                      // IFLA_IFNAME
        ];
        assert_eq!(
            request(Rtm::Newlink, flags, link(0, veth), 1),
            expected.concat()
        );
    }

    #[test]
    fn built_link_and_address_messages_parse_to_the_same_values() {
        let link = read_link(body(&veth())).unwrap();
        assert_eq!((link.index, link.name.as_str(), link.up), (7, "ve0", true));
        assert_eq!((link.mtu, link.kind.as_deref()), (Some(1500), Some("veth")));
        assert_eq!(link.mac.unwrap().to_string(), "02:00:00:00:00:01");
        assert_eq!(link.oper_state, OperState::Up);
        let address = read_address(body(&address_of_it())).unwrap();
        assert_eq!(address, Some((7, "10.1.0.2/24".parse().unwrap())));
        assert_eq!(messages(&veth(), 8).unwrap(), [], "another request's");
    }

    #[test]
    fn truncated_rtnetlink_messages_are_refused() {
        for bytes in [veth(), address_of_it(), refusal()] {
            for cut in 1..bytes.len() {
                assert!(messages(&bytes[..cut], 9).is_err(), "accepted {cut} bytes");
            }
        }
        let veth = veth();
        let whole = body(&veth);
        let ends: Vec<usize> = (0..whole.len())
            .filter(|cut| read_link(&whole[..*cut]).is_some())
            .collect();
        // The boundaries of the attributes.
        assert_eq!(ends, [16, 24, 40, 52, 60, 68]);
    }

    /// A length that is too small or too large is an error or is skipped, and
    /// reading ends.
    #[test]
    fn a_corrupted_byte_in_a_message_does_not_panic() {
        assert!(messages(&[0; 16], 0).is_err());
        for bytes in [veth(), address_of_it(), refusal()] {
            for at in 0..bytes.len() {
                for wrong in [0, 1, 3, 4, 15, 16, 17, 127, 128, 255] {
                    let mut bytes = bytes.clone();
                    bytes[at] = wrong;
                    for message in messages(&bytes, 9).unwrap_or_default() {
                        if let Message::Part { body, .. } = message {
                            let _ = (read_link(body), read_address(body));
                        }
                    }
                }
            }
        }
        let least = i32::MIN.to_ne_bytes();
        for kind in [2, 3] {
            assert!(messages(&message(kind, NlmF::empty(), &least), 9).is_err());
        }
    }

    #[test]
    fn an_ack_yields_its_errno_and_extended_text() {
        let text = Some("name taken".into());
        assert_eq!(
            messages(&refusal(), 9).unwrap(),
            [Message::Answer { errno: 17, text }]
        );
        let done = [&[0; 4], &refusal()[20..36]].concat();
        let done = message(2, NlmF::CAPPED, &done);
        assert_eq!(
            messages(&done, 9).unwrap(),
            [Message::Answer {
                errno: 0,
                text: None
            }]
        );
    }
}

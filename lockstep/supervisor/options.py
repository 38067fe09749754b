"""The options of TCP and UDP sockets, each as its level and its number. Any other option is a gap."""

import socket as s
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET

Option = tuple[int, int]

IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVERR, IP_RECVTTL, IP_RECVTOS, IP_MTU = 8, 10, 11, 12, 13, 14
IP_BIND_ADDRESS_NO_PORT, IP_MULTICAST_ALL = 24, 49
IPV6_MTU_DISCOVER, IPV6_RECVERR, IPV6_MULTICAST_ALL, IPV6_DONTFRAG = 23, 25, 29, 62
SO_BUSY_POLL, SO_INCOMING_CPU, TCP_FASTOPEN, TCP_NOTSENT_LOWAT = 46, 49, 23, 25


def _at(level: int, *names: int) -> set[Option]:
    return {(level, name) for name in names}


OF_KERNEL = _at(SOL_SOCKET, s.SO_RCVTIMEO, s.SO_SNDTIMEO, s.SO_TYPE, s.SO_ACCEPTCONN)
"""The Unix socket keeps these."""

MODELLED = {
    *_at(SOL_SOCKET, s.SO_DOMAIN, s.SO_PROTOCOL, s.SO_ERROR, s.SO_REUSEADDR, s.SO_REUSEPORT),
    *_at(SOL_SOCKET, s.SO_KEEPALIVE, s.SO_LINGER, s.SO_SNDBUF, s.SO_RCVLOWAT),
    *_at(IPPROTO_TCP, s.TCP_KEEPIDLE, s.TCP_KEEPINTVL, s.TCP_KEEPCNT, s.TCP_USER_TIMEOUT, s.TCP_SYNCNT),
    *_at(IPPROTO_TCP, s.TCP_INFO),
    *_at(IPPROTO_IP, IP_PKTINFO, IP_RECVTOS, IP_RECVTTL, IP_MTU),
    *_at(IPPROTO_IPV6, s.IPV6_V6ONLY, s.IPV6_RECVPKTINFO),
}

HARMLESS = {
    # They change only when bytes travel, and in which pieces. The seed varies that anyway.
    *_at(SOL_SOCKET, s.SO_RCVBUF, s.SO_SNDLOWAT, s.SO_PRIORITY, SO_BUSY_POLL, SO_INCOMING_CPU),
    *_at(IPPROTO_TCP, s.TCP_NODELAY, s.TCP_CORK, s.TCP_QUICKACK, s.TCP_MAXSEG, s.TCP_WINDOW_CLAMP, s.TCP_LINGER2),
    *_at(IPPROTO_TCP, s.TCP_DEFER_ACCEPT, TCP_FASTOPEN, s.TCP_CONGESTION, TCP_NOTSENT_LOWAT),
    # They concern routers, and the cluster has none.
    *_at(SOL_SOCKET, s.SO_DONTROUTE),
    *_at(IPPROTO_IP, s.IP_TOS, s.IP_TTL, s.IP_OPTIONS, IP_MTU_DISCOVER),
    # They only add details to errors, or save ports.
    *_at(SOL_SOCKET, s.SO_DEBUG),
    *_at(IPPROTO_IP, IP_RECVERR, IP_BIND_ADDRESS_NO_PORT),
    # They prepare for broadcast, multicast, urgent data or packets of IPv6. To send any of these is a gap.
    *_at(SOL_SOCKET, s.SO_BROADCAST, s.SO_OOBINLINE),
    *_at(IPPROTO_IP, s.IP_MULTICAST_IF, s.IP_MULTICAST_TTL, s.IP_MULTICAST_LOOP, IP_MULTICAST_ALL),
    *_at(IPPROTO_IP, s.IP_ADD_MEMBERSHIP, s.IP_DROP_MEMBERSHIP),
    *_at(IPPROTO_IPV6, s.IPV6_TCLASS, s.IPV6_RECVTCLASS, s.IPV6_UNICAST_HOPS, s.IPV6_RECVHOPLIMIT, IPV6_RECVERR),
    *_at(IPPROTO_IPV6, s.IPV6_MULTICAST_HOPS, s.IPV6_MULTICAST_LOOP, IPV6_MULTICAST_ALL),
    *_at(IPPROTO_IPV6, IPV6_MTU_DISCOVER, IPV6_DONTFRAG),
}  # fmt: skip
"""A socket remembers these, but they have no effect."""

TIMESTAMPS = _at(SOL_SOCKET, 29, 35, 37, 63, 64, 65)
"""These would show the real clock, so they are gaps for Unix sockets too."""

DEFAULTS = {
    (SOL_SOCKET, s.SO_SNDBUF): 87040,
    (SOL_SOCKET, s.SO_RCVBUF): 131072,
    (IPPROTO_TCP, s.TCP_KEEPIDLE): 7200,
    (IPPROTO_TCP, s.TCP_KEEPINTVL): 75,
    (IPPROTO_TCP, s.TCP_KEEPCNT): 9,
    (IPPROTO_TCP, s.TCP_MAXSEG): 1448,
    (IPPROTO_TCP, s.TCP_SYNCNT): 6,
    (IPPROTO_IP, s.IP_TTL): 64,
    (IPPROTO_IP, IP_MTU): 1500,
}
"""The options that are not 0 at first."""

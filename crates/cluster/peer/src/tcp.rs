//! What the kernel measures of a TCP connection.

use std::mem::offset_of;
use std::os::fd::AsRawFd;
use std::time::Duration;

/// The counters of a connection, in packets. They wrap. Those that the kernel lacks are zero.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpInfo {
    pub sent: u32,
    /// Those with data, including retransmissions.
    pub sent_with_data: u32,
    pub retransmitted: u32,
    /// Retransmissions of packets that had arrived.
    pub duplicates: u32,
    pub received: u32,
    pub out_of_order: u32,
    /// Those with data that the other side has acknowledged.
    pub delivered: u32,
    pub unacknowledged: u32,
    pub unacknowledged_retransmissions: u32,
    pub unsent_bytes: u32,
    /// Acknowledged and received, together.
    pub carried_bytes: u32,
    /// The data that fits into one packet.
    pub segment_bytes: u32,
    /// A moving average, in which each measurement has a weight of one eighth (RFC 6298 section 2).
    pub round_trip: Duration,
    pub min_round_trip: Duration,
    pub since_acknowledgement: Duration,
}

impl TcpInfo {
    pub fn of(socket: &impl AsRawFd) -> Self {
        let mut info = [0_u8; size_of::<libc::tcp_info>()];
        let (descriptor, mut length) = (socket.as_raw_fd(), info.len() as libc::socklen_t);
        // SAFETY: the kernel writes at most `length` bytes, which `info` has. If it fails, `info` stays zero.
        unsafe {
            libc::getsockopt(
                descriptor,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                info.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        macro_rules! field {
            ($name:ident: $type:ty) => {
                <$type>::from_ne_bytes(std::array::from_fn(|index| {
                    info[offset_of!(libc::tcp_info, $name) + index]
                }))
            };
        }
        Self {
            sent: field!(tcpi_segs_out: u32),
            sent_with_data: field!(tcpi_data_segs_out: u32),
            retransmitted: field!(tcpi_total_retrans: u32),
            duplicates: field!(tcpi_dsack_dups: u32),
            received: field!(tcpi_segs_in: u32),
            out_of_order: field!(tcpi_rcv_ooopack: u32),
            delivered: field!(tcpi_delivered: u32),
            unacknowledged: field!(tcpi_unacked: u32),
            unacknowledged_retransmissions: field!(tcpi_retrans: u32),
            unsent_bytes: field!(tcpi_notsent_bytes: u32),
            carried_bytes: (field!(tcpi_bytes_acked: u64) + field!(tcpi_bytes_received: u64)) as u32,
            segment_bytes: field!(tcpi_snd_mss: u32),
            round_trip: Duration::from_micros(field!(tcpi_rtt: u32).into()),
            min_round_trip: Duration::from_micros(field!(tcpi_min_rtt: u32).into()),
            since_acknowledgement: Duration::from_millis(field!(tcpi_last_ack_recv: u32).into()),
        }
    }
}

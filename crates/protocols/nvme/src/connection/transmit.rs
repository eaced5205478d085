//! The bytes that wait to be sent. Data is never copied, and a command keeps its queue entry and its memory until its
//! completion has left.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use gemel_base::budget::Charge;

#[derive(Default)]
pub(crate) struct Transmitter {
    /// Bytes of a probe, which precede all others.
    pub(super) ahead: Vec<u8>,
    /// While a probe's completion is unfinished: its bytes so far, and the head that it reports. Nothing else is sent.
    pub(super) sent_ahead: Option<(usize, u16)>,
    pieces: VecDeque<Bytes>,
    /// Headers that follow the pieces.
    pub(crate) headers: Vec<u8>,
    /// Bytes that have become pieces, and bytes that were sent.
    queued: u64,
    sent: u64,
    /// Where each unsent completion ends.
    completions: VecDeque<(u64, Option<Charge>)>,
}

impl Transmitter {
    pub(crate) fn push_data(&mut self, data: Bytes) {
        self.seal();
        self.queued += data.len() as u64;
        self.pieces.extend((!data.is_empty()).then_some(data));
    }

    /// Notes that the headers so far end with a completion.
    pub(crate) fn note_completion(&mut self, charge: Option<Charge>) {
        self.completions.push_back((self.queued + self.headers.len() as u64, charge));
    }

    pub(crate) fn completions(&self) -> usize {
        self.completions.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ahead.is_empty()
            && (self.sent_ahead.is_some() || self.pieces.is_empty() && self.headers.is_empty())
    }

    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        if !self.ahead.is_empty() || self.sent_ahead.is_some() {
            let length = if self.sent_ahead.is_some() { self.ahead.len().min(1) } else { self.ahead.len() };
            slices[0] = IoSlice::new(&self.ahead[..length]);
            return usize::from(length > 0);
        }
        let all = self.pieces.iter().map(|piece| &piece[..]).chain([&self.headers[..]]);
        let filled = slices.iter_mut().zip(all.filter(|piece| !piece.is_empty()));
        filled.map(|(slice, piece)| *slice = IoSlice::new(piece)).count()
    }

    pub(crate) fn advance(&mut self, mut count: usize) {
        if !self.ahead.is_empty() {
            return drop(self.ahead.drain(..count));
        }
        self.sent += count as u64;
        while let Some(piece) = self.pieces.front_mut().filter(|_| count > 0) {
            let taken = count.min(piece.len());
            piece.advance(taken);
            count -= taken;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        self.headers.drain(..count);
        self.queued += count as u64;
        while self.completions.front().is_some_and(|(end, _)| *end <= self.sent) {
            self.completions.pop_front();
        }
    }

    fn seal(&mut self) {
        if !self.headers.is_empty() {
            self.queued += self.headers.len() as u64;
            self.pieces.push_back(Bytes::copy_from_slice(&self.headers));
            self.headers.clear();
        }
    }
}

//! Token-based copies, which Windows calls offloaded data transfer (ODX): POPULATE TOKEN and WRITE USING TOKEN of
//! SBC-3, and RECEIVE ROD TOKEN INFORMATION of SPC-4.
//!
//! A host gets a token for some blocks and presents it at the destination, which can be any unit of this node that the
//! host may access. The token represents the blocks as they were at its creation, and becomes invalid as soon as one of
//! them changes (ROD type "point in time copy - change vulnerable"). The host then copies the data itself, as it does
//! after a failover. A token records only the location of its blocks, not their data.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;

use super::cdb::Cdb;
use super::command::{Failure, Outcome, Reply};
use super::copy::{ConcurrentCopies, as_copy_failure, sense_of};
use super::copy_results::Results;
use super::execution::Context;
use super::fence::Blocks;
use super::identity::{InitiatorPort, NexusId};
use super::limits;
use super::logical_unit::LogicalUnit;
use super::medium::Extent;
use super::mode::parameter_list;
use super::sense::{AdditionalSense, Sense};
use gemel_base::codec::{CutShort, Reader};
use gemel_base::runtime::Instant;
use gemel_volume::device::BlockDevice;
use gemel_volume::watch::Watch;

/// A unit's tokens, and the results of its commands that create and use tokens.
pub(super) struct Tokens<D> {
    held: RefCell<VecDeque<Token<D>>>,
    results: RefCell<Results<TokenResult>>,
}

impl<D> Default for Tokens<D> {
    fn default() -> Self {
        Self { held: RefCell::default(), results: RefCell::default() }
    }
}

impl<D> Tokens<D> {
    pub(super) fn nexus_lost(&self, nexus: NexusId) {
        self.results.borrow_mut().nexus_lost(nexus);
    }
}

struct Token<D> {
    /// The token as hosts see it.
    bytes: Bytes,
    extents: Vec<Extent>,
    watch: Watch,
    /// The token is valid only on this device: changes made since the unit had an earlier device are unknown.
    device: Weak<D>,
    timeout: Duration,
    used: Instant,
}

/// The result of a token command.
struct TokenResult {
    service_action: u8,
    blocks: u64,
    failure: Option<Sense>,
    token: Option<Bytes>,
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    pub(super) async fn populate_token(
        &self,
        context: &Context<'_>,
        cdb: &Cdb,
        data_out: Vec<Bytes>,
    ) -> Outcome {
        let Some(list) = token_parameters(context, cdb, &data_out)? else { return Ok(Reply::good()) };
        let request = PopulateList::parse(&list)?;
        let made = self.make_token(&request).await;
        self.finish(context, cdb, made.map(|token| (request.extents.blocks(), Some(token))))
    }

    async fn make_token(&self, request: &PopulateList) -> Result<Bytes, Failure> {
        let blocks = request.extents.blocks();
        let bytes = blocks * u64::from(self.block_bytes());
        if bytes > limits::TOKEN_BYTES {
            return Err(Sense::invalid_parameter(POPULATE_HEAD_BYTES).into());
        }
        request.extents.0.iter().try_for_each(|extent| self.check_extent(*extent))?;
        let device = self.copy_medium()?;
        let ranges: Vec<_> =
            request.extents.0.iter().map(|extent| extent.address..extent.address + extent.count).collect();
        let watch = device.watch(&ranges).await?;
        let watch = watch.ok_or(Sense::illegal(AdditionalSense::UNSUPPORTED_TOKEN_TYPE))?;
        let runtime = &self.services.runtime;
        let token = token_bytes(&self.identity().naa(), bytes, || runtime.random());
        let mut held = self.tokens.held.borrow_mut();
        held.retain(|token| !token.watch.has_changed() && runtime.now().since(token.used) < token.timeout);
        if held.len() == limits::TOKENS {
            held.pop_front();
        }
        held.push_back(Token {
            bytes: token.clone(),
            extents: request.extents.0.clone(),
            watch,
            device: Rc::downgrade(&device),
            timeout: request.timeout,
            used: runtime.now(),
        });
        Ok(token)
    }

    pub(super) async fn write_using_token(
        &self,
        context: &Context<'_>,
        cdb: &Cdb,
        data_out: Vec<Bytes>,
    ) -> Outcome {
        let Some(list) = token_parameters(context, cdb, &data_out)? else { return Ok(Reply::good()) };
        let request = WriteList::parse(&list)?;
        let Some(initiator) = self.with_nexus(context.nexus(), |nexus| nexus.initiator.clone()) else {
            return Err(Failure::Aborted);
        };
        let written = self.write_token(context, &initiator, &request).await;
        self.finish(context, cdb, written.map(|()| (request.extents.blocks(), None)))
    }

    async fn write_token(
        &self,
        context: &Context<'_>,
        initiator: &InitiatorPort,
        request: &WriteList,
    ) -> Result<(), Failure> {
        let block_bytes = u64::from(self.block_bytes());
        if request.extents.blocks() * block_bytes > limits::TOKEN_BYTES {
            return Err(Sense::invalid_parameter(WRITE_HEAD_BYTES).into());
        }
        request.extents.0.iter().try_for_each(|extent| self.check_extent(*extent))?;
        self.claim_own(context, Blocks::around(request.extents.0.iter().copied())).await?;
        if request.token[..4] == ZEROS.to_be_bytes() {
            self.check_writable()?;
            for extent in request.extents.0.iter().filter(|extent| extent.count > 0) {
                self.copy_medium()?.unmap(extent.address, extent.count).await?;
            }
            return Ok(());
        }
        let unknown = || Failure::from(Sense::illegal(AdditionalSense::TOKEN_UNKNOWN));
        let source = self.copy_target(initiator, &creator(&request.token)).ok_or_else(unknown)?;
        let (extents, watch) = source.use_token(&request.token).ok_or_else(unknown)?;
        let source_bytes = u64::from(source.block_bytes());
        let offset = request.offset.checked_mul(block_bytes).ok_or(Sense::invalid_parameter(8))?;
        let steps = steps(&extents, source_bytes, offset, &request.extents, block_bytes)?;
        let mut copying = ConcurrentCopies::new(context, self, initiator);
        for unit in [&*source, self] {
            copying.enter(unit).await?;
        }
        // The pieces are independent, because writing one of the token's blocks invalidates the token.
        let pieces = steps.into_iter().map(|(from, to)| [(&*source, from), (self, to)]).collect();
        copying.copy_all(pieces).await.into_iter().collect::<Result<(), _>>().map_err(as_copy_failure)?;
        if watch.has_changed() {
            return Err(Sense::illegal(AdditionalSense::TOKEN_REVOKED).into());
        }
        if request.deletes_token {
            source.tokens.held.borrow_mut().retain(|token| token.bytes != request.token);
        }
        Ok(())
    }

    /// The blocks that a token of this unit represents, unless the token is invalid.
    fn use_token(&self, bytes: &Bytes) -> Option<(Extents, Watch)> {
        let (now, device) = (self.services.runtime.now(), self.device()?);
        let mut held = self.tokens.held.borrow_mut();
        let token = held.iter_mut().find(|token| token.bytes == *bytes)?;
        let is_valid = !token.watch.has_changed()
            && now.since(token.used) < token.timeout
            && token.device.upgrade().is_some_and(|of| Rc::ptr_eq(&of, &device));
        if is_valid {
            token.used = now;
        }
        is_valid.then(|| (Extents(token.extents.clone()), token.watch.clone()))
    }

    /// Saves a command's result for RECEIVE ROD TOKEN INFORMATION.
    fn finish(
        &self,
        context: &Context<'_>,
        cdb: &Cdb,
        done: Result<(u64, Option<Bytes>), Failure>,
    ) -> Outcome {
        let failure = done.as_ref().err().map(sense_of);
        let (blocks, token) = done.as_ref().map_or((0, None), Clone::clone);
        let result = TokenResult { service_action: cdb.service_action(), blocks, failure, token };
        self.tokens.results.borrow_mut().keep(context.nexus(), cdb.u32(6), result);
        done.map(|_| Reply::good())
    }

    /// RECEIVE ROD TOKEN INFORMATION.
    pub(super) fn receive_token_information(&self, nexus: NexusId, cdb: &Cdb) -> Outcome {
        let results = self.tokens.results.borrow();
        let result = results.find(nexus, cdb.u32(2)).ok_or(Sense::invalid_cdb_field(2))?;
        Ok(Reply::parameters(information(result), usize::try_from(cdb.u32(10)).unwrap_or(usize::MAX)))
    }
}

fn information(result: &TokenResult) -> Vec<u8> {
    let sense = result.failure.map_or(Vec::new(), |sense| sense.encode(false));
    let mut data = vec![0; 32];
    data[4] = result.service_action;
    data[5] = if result.failure.is_some() { COMPLETED_WITH_ERROR } else { COMPLETED };
    data[8..12].fill(0xff); // no estimate: it has ended
    data[13] = sense.len() as u8;
    data[14] = sense.len() as u8;
    data[15] = COUNTS_BLOCKS;
    data[16..24].copy_from_slice(&result.blocks.to_be_bytes());
    data.extend_from_slice(&sense);
    // Token descriptors: two bytes that only copies with descriptors use, and the token.
    let tokens: Vec<u8> = result.token.iter().flat_map(|token| [&[0; 2], token.as_ref()].concat()).collect();
    data.extend_from_slice(&(tokens.len() as u32).to_be_bytes());
    data.extend_from_slice(&tokens);
    let length = (data.len() - 4) as u32;
    data[0..4].copy_from_slice(&length.to_be_bytes());
    data
}

/// The parameter list of either command. `None` if it is empty, which is not an error.
fn token_parameters(context: &Context<'_>, cdb: &Cdb, data_out: &[Bytes]) -> Result<Option<Bytes>, Failure> {
    let list = parameter_list(context, data_out, usize::try_from(cdb.u32(10)).unwrap_or(usize::MAX))?;
    Ok((!list.is_empty()).then_some(list))
}

/// A sequence of extents.
struct Extents(Vec<Extent>);

impl Extents {
    /// Block device range descriptors: address (8), blocks (4), reserved (4).
    fn parse(list: &[u8], position: usize) -> Result<Self, Sense> {
        if list.is_empty() || list.len() > usize::from(limits::TOKEN_RANGES) * RANGE_BYTES {
            return Err(Sense::invalid_parameter(position - 2));
        }
        let (descriptors, _) = list.as_chunks::<RANGE_BYTES>();
        let extent = |descriptor: &[u8; RANGE_BYTES]| {
            let [a, b, c, d, e, f, g, h, i, j, k, l, ..] = *descriptor;
            let count = u64::from(u32::from_be_bytes([i, j, k, l]));
            Extent { address: u64::from_be_bytes([a, b, c, d, e, f, g, h]), count }
        };
        let mut extents: Vec<Extent> = descriptors.iter().map(extent).collect();
        let mut sorted = extents.clone();
        sorted.sort_by_key(|extent| extent.address);
        // SBC-3: no block is named twice.
        let overlap = |pair: &[Extent]| pair[0].address.saturating_add(pair[0].count) > pair[1].address;
        if sorted.windows(2).any(overlap) {
            return Err(Sense::invalid_parameter(position));
        }
        extents.retain(|extent| extent.count > 0);
        Ok(Self(extents))
    }

    fn blocks(&self) -> u64 {
        self.0.iter().map(|extent| extent.count).sum()
    }
}

struct PopulateList {
    timeout: Duration,
    extents: Extents,
}

impl PopulateList {
    fn parse(list: &[u8]) -> Result<Self, Sense> {
        let too_short = |_: CutShort| Sense::illegal(AdditionalSense::PARAMETER_LIST_LENGTH);
        let mut reader = Reader::new(list);
        let [_, _, flags, _] = reader.array().map_err(too_short)?;
        let seconds = u32::from_be_bytes(reader.array().map_err(too_short)?);
        let kind = u32::from_be_bytes(reader.array().map_err(too_short)?);
        let [_, _, length @ ..] = reader.array::<4>().map_err(too_short)?;
        let extents = reader.bytes(u16::from_be_bytes(length).into()).map_err(too_short)?;
        let asks_for_kind = flags & 2 != 0;
        if asks_for_kind && ![CHANGE_VULNERABLE, ANY_POINT_IN_TIME].contains(&kind) {
            return Err(Sense::parameter(AdditionalSense::UNSUPPORTED_TOKEN_TYPE, 8));
        }
        let timeout = match Duration::from_secs(seconds.into()) {
            Duration::ZERO => limits::TOKEN_TIMEOUT,
            timeout if timeout > limits::MAX_TOKEN_TIMEOUT => return Err(Sense::invalid_parameter(4)),
            timeout => timeout,
        };
        Ok(Self { timeout, extents: Extents::parse(extents, POPULATE_HEAD_BYTES)? })
    }
}

struct WriteList {
    deletes_token: bool,
    /// In blocks of the unit that is written.
    offset: u64,
    token: Bytes,
    extents: Extents,
}

impl WriteList {
    fn parse(list: &Bytes) -> Result<Self, Sense> {
        let too_short = |_: CutShort| Sense::illegal(AdditionalSense::PARAMETER_LIST_LENGTH);
        let mut reader = Reader::new(list);
        let [_, _, flags, ..] = reader.array::<8>().map_err(too_short)?;
        let offset = u64::from_be_bytes(reader.array().map_err(too_short)?);
        let token = list.slice_ref(reader.bytes(TOKEN_LENGTH).map_err(too_short)?);
        let [.., high, low] = reader.array::<8>().map_err(too_short)?;
        let extents = reader.bytes(u16::from_be_bytes([high, low]).into()).map_err(too_short)?;
        let extents = Extents::parse(extents, WRITE_HEAD_BYTES)?;
        Ok(Self { deletes_token: flags & 2 != 0, offset, token, extents })
    }
}

/// Splits a copy into source and destination extents that can each be shared in one step. `offset` is in bytes.
fn steps(
    source: &Extents,
    source_bytes: u64,
    offset: u64,
    target: &Extents,
    target_bytes: u64,
) -> Result<Vec<(Extent, Extent)>, Sense> {
    let is_within = target.blocks() * target_bytes <= (source.blocks() * source_bytes).saturating_sub(offset);
    if !is_within {
        return Err(Sense::invalid_parameter(8));
    }
    let in_bytes = |extent: &Extent, unit: u64| (extent.address * unit, extent.count * unit);
    let mut from = source.0.iter().map(|extent| in_bytes(extent, source_bytes));
    let mut to = target.0.iter().map(|extent| in_bytes(extent, target_bytes));
    let (mut skipped, mut here, mut there) = (offset, (0, 0), (0, 0));
    let mut steps = Vec::new();
    loop {
        while there.1 == 0 {
            let Some(next) = to.next() else { return Ok(steps) };
            there = next;
        }
        while here.1 == 0 {
            // The source was checked to be long enough.
            let Some((start, length)) = from.next() else { return Ok(steps) };
            let skip = skipped.min(length);
            (here, skipped) = ((start + skip, length - skip), skipped - skip);
        }
        let bytes = here.1.min(there.1).min(u64::from(limits::COPY_SEGMENT_BYTES));
        if [here.0, bytes].iter().any(|at| !at.is_multiple_of(source_bytes))
            || !bytes.is_multiple_of(target_bytes)
        {
            return Err(Sense::illegal(AdditionalSense::UNEXPECTED_INEXACT_SEGMENT));
        }
        let extent = |start: u64, unit: u64| Extent { address: start / unit, count: bytes / unit };
        steps.push((extent(here.0, source_bytes), extent(there.0, target_bytes)));
        here = (here.0 + bytes, here.1 - bytes);
        there = (there.0 + bytes, there.1 - bytes);
    }
}

/// Creates a token (SPC-4, ROD token format): type, length, identifier, the unit as an identification descriptor, the
/// number of bytes represented, and random bytes that make it unguessable.
fn token_bytes(naa: &[u8; 16], bytes: u64, random: impl Fn() -> u64) -> Bytes {
    let mut token = vec![0; TOKEN_LENGTH];
    token[0..4].copy_from_slice(&CHANGE_VULNERABLE.to_be_bytes());
    token[6..8].copy_from_slice(&(TOKEN_LENGTH as u16 - 8).to_be_bytes());
    token[8..16].copy_from_slice(&random().to_be_bytes());
    token[16..24].copy_from_slice(&[0xe4, 0, 0, 0, 1, 3, 0, 16]);
    token[24..40].copy_from_slice(naa);
    token[56..64].copy_from_slice(&bytes.to_be_bytes());
    token[128..136].copy_from_slice(&random().to_be_bytes());
    token[136..144].copy_from_slice(&random().to_be_bytes());
    token.into()
}

/// The unit that created a token.
fn creator(token: &Bytes) -> [u8; 16] {
    token[24..40].try_into().expect("sixteen bytes")
}

const TOKEN_LENGTH: usize = 512;
const RANGE_BYTES: usize = 16;
const POPULATE_HEAD_BYTES: usize = 16;
const WRITE_HEAD_BYTES: usize = 536;
/// Representation of data (ROD) types (SPC-4).
const CHANGE_VULNERABLE: u32 = 0x0080_0001;
const ANY_POINT_IN_TIME: u32 = 0x0080_ffff;
const ZEROS: u32 = 0xffff_0001;
/// COPY OPERATION STATUS.
const COMPLETED: u8 = 1;
const COMPLETED_WITH_ERROR: u8 = 2;
/// TRANSFER COUNT UNITS.
const COUNTS_BLOCKS: u8 = 0xf1;

#[cfg(test)]
mod tests {
    use crate::command::{Response, Status};
    use crate::testing::{Bench, good, sense_of};

    fn send(bench: &Bench, action: u8, list: &[u8]) -> Response {
        let mut cdb = [0x83, action, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0];
        cdb[10..14].copy_from_slice(&(list.len() as u32).to_be_bytes());
        bench.send_data(&cdb, list)
    }

    fn ranges(extents: &[(u64, u32)]) -> Vec<u8> {
        let range = |(address, count): &(u64, u32)| {
            [address.to_be_bytes().as_slice(), &count.to_be_bytes(), &[0; 4]].concat()
        };
        let list: Vec<u8> = extents.iter().flat_map(range).collect();
        [(list.len() as u16).to_be_bytes().as_slice(), &list].concat()
    }

    fn populate(bench: &Bench, extents: &[(u64, u32)]) -> Response {
        send(bench, 0x10, &[[0; 14].as_slice(), &ranges(extents)].concat())
    }

    fn write(bench: &Bench, token: &[u8], offset: u64, extents: &[(u64, u32)]) -> Response {
        let list = [[0; 8].as_slice(), &offset.to_be_bytes(), token, &[0; 6], &ranges(extents)].concat();
        send(bench, 0x11, &list)
    }

    fn information(bench: &Bench) -> Vec<u8> {
        good(&bench.send(&[0x84, 0x07, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0]))
    }

    fn token(bench: &Bench, extents: &[(u64, u32)]) -> Vec<u8> {
        assert_eq!(populate(bench, extents).status, Status::Good);
        let information = information(bench);
        assert_eq!((information[4], information[5], information.len()), (0x10, 1, 36 + 514));
        information[38..].to_vec()
    }

    fn read(bench: &Bench, address: u8, count: u8) -> Vec<u8> {
        good(&bench.send(&[0x08, 0, 0, address, count, 0]))
    }

    #[test]
    fn write_using_token_copies_the_blocks_of_the_token() {
        let bench = Bench::new();
        for block in 0..8 {
            bench.send_data(&[0x0a, 0, 0, block, 1, 0], &[block + 1; 512]);
        }
        let token = token(&bench, &[(6, 2), (0, 3)]); // 7, 8, 1, 2, 3
        assert_eq!(write(&bench, &token, 1, &[(100, 1), (110, 3)]).status, Status::Good);
        assert_eq!(read(&bench, 100, 1), [8; 512]);
        assert_eq!(read(&bench, 110, 3), [[1; 512], [2; 512], [3; 512]].concat());
        let done = information(&bench);
        assert_eq!((done[4], done[5], done[15], done[23], done.len()), (0x11, 1, 0xf1, 4, 36));
        assert_eq!(sense_of(&write(&bench, &token, 1, &[(100, 5)])), (5, 0x2600));
    }

    #[test]
    fn a_token_is_invalid_once_its_blocks_have_changed() {
        let bench = Bench::new();
        let token = token(&bench, &[(0, 8)]);
        bench.send_data(&[0x0a, 0, 0, 8, 1, 0], &[1; 512]);
        assert_eq!(write(&bench, &token, 0, &[(100, 8)]).status, Status::Good);
        bench.send_data(&[0x0a, 0, 0, 7, 1, 0], &[1; 512]);
        assert_eq!(sense_of(&write(&bench, &token, 0, &[(100, 8)])), (5, 0x2304));
        assert_eq!(information(&bench)[5], 2);
        let mut forged = token;
        forged[130] ^= 1;
        assert_eq!(sense_of(&write(&bench, &forged, 0, &[(100, 8)])), (5, 0x2304));
    }

    #[test]
    fn a_token_that_overwrites_its_own_blocks_becomes_invalid() {
        let bench = Bench::new();
        let token = token(&bench, &[(0, 8)]);
        assert_eq!(sense_of(&write(&bench, &token, 0, &[(4, 8)])), (5, 0x2306));
    }

    #[test]
    fn the_token_of_zeros_needs_not_be_made() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[3; 8 * 512]);
        let mut token = [0; 512];
        token[0..8].copy_from_slice(&[0xff, 0xff, 0, 1, 0, 0, 1, 0xf8]);
        assert_eq!(write(&bench, &token, 0, &[(2, 3)]).status, Status::Good);
        assert_eq!(read(&bench, 0, 8), [[3; 1024].as_slice(), &[0; 1536], &[3; 1536]].concat());
    }

    #[test]
    fn lists_that_make_no_sense_are_refused() {
        let bench = Bench::new();
        assert_eq!(sense_of(&populate(&bench, &[(0, 2), (1, 2)])), (5, 0x2600));
        assert_eq!(sense_of(&populate(&bench, &[])), (5, 0x2600));
        assert_eq!(sense_of(&populate(&bench, &[(1 << 40, 2)])), (5, 0x2100));
        assert_eq!(sense_of(&send(&bench, 0x10, &[0; 15])), (5, 0x1a00));
        assert_eq!(sense_of(&send(&bench, 0x11, &[0; 535])), (5, 0x1a00));
        // An unsupported ROD type.
        let persistent =
            [[0, 0, 2, 0, 0, 0, 0, 0, 0, 0x80, 0, 2, 0, 0].as_slice(), &ranges(&[(0, 1)])].concat();
        assert_eq!(sense_of(&send(&bench, 0x10, &persistent)), (5, 0x2301));
    }
}

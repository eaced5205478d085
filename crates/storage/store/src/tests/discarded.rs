//! A stripe that recovery has discarded stays in its shared row, and the next batch gets its number.

use gemel_base::runtime::yield_now;
use gemel_format::batch::BatchHeader;
use gemel_format::shape::Shape;
use gemel_space::CLEANING;
use gemel_store_api::BlockStore;

use super::dense::{destroy, headers, is_whole, scrub, write_alone};
use super::pool::{OTHER, Pool, VOLUME, block, options_with_tree};

#[test]
pub(super) fn the_cleaner_does_not_take_a_discarded_stripe_for_the_last_batch() {
    for lost_copies in 0..=2 {
        let mut pool = Pool::new(12, 16, 120, options_with_tree());
        write_alone(&pool, 0..2);
        let torn = tear_last_stripe(&mut pool);
        // One batch fills the rest of the segment.
        pool.write(VOLUME, 1..256).unwrap();
        let last = headers(&pool, torn.place.segment).pop().unwrap();
        assert_eq!((last.number, last.incarnation), (torn.number, torn.incarnation + 1));
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let copies = [last.layout().data_slot(0), last.layout().parity_slot().unwrap()];
        destroy(&pool, &last, copies.into_iter().take(lost_copies));
        assert!(pool.block_on(pool.store.parts().relocator.clean(vec![torn.place.segment])));
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        pool.read(0..256);
    }
}

/// The checkpoint of the map lists batches that came after its replay position.
#[test]
pub(super) fn a_discarded_stripe_that_a_checkpoint_lists_is_no_damage_after_a_second_recovery() {
    let mut pool = Pool::new(12, 16, 120, options_with_tree());
    write_alone(&pool, 0..1);
    let version = pool.next_version();
    let write = async {
        yield_now().await;
        pool.store.append(OTHER, version, vec![block(0, version)]).await
    };
    pool.block_on(futures::future::try_join(pool.store.renew_checkpoint(), write)).unwrap();
    tear_last_stripe(&mut pool);
    pool.block_on(pool.store.parts().relocator.advance_head(CLEANING));
    pool.restart();
    assert!(scrub(&pool).found == 0 && is_whole(&pool));
}

/// Cuts the power so that only the header of the last batch is whole.
fn tear_last_stripe(pool: &mut Pool) -> BatchHeader {
    let segment = pool.store.parts().log.position().heads[0].current.unwrap().segment;
    let torn = headers(pool, segment).pop().unwrap();
    assert!(Shape::of(&torn).is_beside);
    destroy(pool, &torn, [torn.layout().data_slot(1), torn.layout().parity_slot().unwrap()]);
    pool.restart();
    torn
}

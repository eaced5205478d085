//! A map of per-volume state that keeps running totals, so that no write has to visit every volume.

use std::collections::BTreeMap;
use std::ops::Deref;

use gemel_base::units::VolumeId;

/// State that contributes to `N` totals.
pub trait Summed<const N: usize>: Default {
    /// Its contributions. Computing them must take constant time.
    fn amounts(&self) -> [u64; N];
}

/// The state of each volume. It can be read like a [`BTreeMap`].
#[derive(Default)]
pub struct VolumeMap<V, const N: usize> {
    all: BTreeMap<VolumeId, V>,
    /// The volume that was last borrowed mutably. It may have changed since.
    open: Option<VolumeId>,
    /// The totals of all other volumes.
    closed: Totals<N>,
}

struct Totals<const N: usize>([u64; N]);

impl<const N: usize> Default for Totals<N> {
    fn default() -> Self {
        Self([0; N])
    }
}

impl<V: Summed<N>, const N: usize> VolumeMap<V, N> {
    /// The sums of [`Summed::amounts`] over all volumes.
    pub fn totals(&self) -> [u64; N] {
        let open = self.amounts_of(self.open);
        std::array::from_fn(|index| self.closed.0[index] + open[index])
    }

    /// The state of a volume, if it has any.
    pub fn get_mut(&mut self, volume: &VolumeId) -> Option<&mut V> {
        self.open(*volume);
        self.all.get_mut(volume)
    }

    /// The state of a volume, which is created if it has none.
    pub fn get_or_default(&mut self, volume: VolumeId) -> &mut V {
        self.open(volume);
        self.all.entry(volume).or_default()
    }

    /// Takes the state of a volume.
    pub fn remove(&mut self, volume: &VolumeId) -> Option<V> {
        self.open(*volume);
        self.all.remove(volume)
    }

    /// Changes every volume.
    pub fn for_each_mut(&mut self, mut change: impl FnMut(VolumeId, &mut V)) {
        (self.open, self.closed) = Default::default();
        for (volume, state) in &mut self.all {
            change(*volume, state);
            self.closed.0.iter_mut().zip(state.amounts()).for_each(|(total, amount)| *total += amount);
        }
    }

    #[inline]
    fn open(&mut self, volume: VolumeId) {
        if self.open != Some(volume) {
            let (totals, own) = (self.totals(), self.amounts_of(Some(volume)));
            self.closed = Totals(std::array::from_fn(|index| totals[index] - own[index]));
            self.open = Some(volume);
        }
    }

    fn amounts_of(&self, volume: Option<VolumeId>) -> [u64; N] {
        volume.and_then(|volume| self.all.get(&volume)).map_or([0; N], V::amounts)
    }
}

impl<V, const N: usize> Deref for VolumeMap<V, N> {
    type Target = BTreeMap<VolumeId, V>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    impl Summed<2> for u64 {
        fn amounts(&self) -> [u64; 2] {
            [*self, 1]
        }
    }

    #[test]
    fn totals_follow_every_kind_of_change() {
        let (random, mut map) = (Random::new(1), VolumeMap::<u64, 2>::default());
        for _ in 0..2000 {
            let (volume, value) = (VolumeId(random.index(6) as u32), random.index(100) as u64);
            match random.index(4) {
                0 => *map.get_or_default(volume) = value,
                1 => map.get_mut(&volume).into_iter().for_each(|state| *state = value),
                2 => _ = map.remove(&volume),
                _ => map.for_each_mut(|_, state| *state /= 2),
            }
            assert_eq!(map.totals(), [map.values().sum(), map.len() as u64]);
        }
    }
}

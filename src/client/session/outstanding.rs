//! A queue of numbered items that may complete in any order.

use std::collections::VecDeque;

/// The uncompleted items, by number.
///
/// The memory use is proportional to the distance between the first and the last uncompleted item, so items should
/// complete roughly in order. The first item is stored inline: most sessions have one request at a time, which then
/// needs no second memory access.
#[derive(Debug)]
pub(super) struct Outstanding<T> {
    /// The number of the first uncompleted item, or of the next item if there is none.
    first_number: u64,
    first: Option<T>,
    /// The items after the first one. Completed ones are `None`.
    later: VecDeque<Option<T>>,
}

impl<T> Default for Outstanding<T> {
    fn default() -> Self {
        Self::after(0)
    }
}

impl<T> Outstanding<T> {
    /// An empty queue whose next item gets the number after this one.
    pub(super) fn after(number: u64) -> Self {
        Self { first_number: number.saturating_add(1), first: None, later: VecDeque::new() }
    }

    /// Adds an item. Returns its number; numbers begin with 1.
    pub(super) fn push(&mut self, item: T) -> u64 {
        let number = self.next();
        if self.first.is_none() {
            self.first = Some(item);
        } else {
            self.later.push_back(Some(item));
        }
        number
    }

    /// The number of the first uncompleted item, or of the next item if there is none.
    pub(super) fn first(&self) -> u64 {
        self.first_number
    }

    /// The number that the next added item gets.
    pub(super) fn next(&self) -> u64 {
        self.first_number + u64::from(self.first.is_some()) + self.later.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// The position of an item in `later`.
    fn later_position(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.first_number + 1)?).ok()
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        if number == self.first_number {
            return self.first.as_ref();
        }
        self.later.get(self.later_position(number)?)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        if number == self.first_number {
            return self.first.as_mut();
        }
        let position = self.later_position(number)?;
        self.later.get_mut(position)?.as_mut()
    }

    /// Removes a completed item.
    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        if number != self.first_number {
            let position = self.later_position(number)?;
            return self.later.get_mut(position)?.take();
        }
        let item = self.first.take()?;
        self.first_number += 1;
        while let Some(next) = self.later.pop_front() {
            if next.is_some() {
                self.first = next;
                break;
            }
            self.first_number += 1;
        }
        Some(item)
    }

    /// Removes an item as if it had never been added: the later ones move up by one number. None of them may be completed.
    pub(super) fn withdraw(&mut self, number: u64) -> Option<T> {
        if number == self.first_number {
            return std::mem::replace(&mut self.first, self.later.pop_front().flatten());
        }
        self.later.remove(self.later_position(number)?)?
    }

    /// The uncompleted items, in order.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(self.later.iter_mut().flatten())
    }

    /// Removes all uncompleted items. Returns them in order, with their numbers.
    pub(super) fn take(&mut self) -> impl Iterator<Item = (u64, T)> + use<T> {
        let (number, next) = (self.first_number, self.next());
        self.first_number = next;
        let items = [self.first.take()].into_iter().chain(std::mem::take(&mut self.later));
        (number..).zip(items).filter_map(|(number, item)| Some((number, item?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_continue_in_whatever_order_items_complete() {
        let mut items = Outstanding::default();
        assert_eq!(["a", "b", "c", "d"].map(|item| items.push(item)), [1, 2, 3, 4]);
        assert_eq!((items.remove(2), items.remove(2), items.first()), (Some("b"), None, 1));
        assert_eq!((items.remove(1), items.first(), items.next()), (Some("a"), 3, 5));
        assert_eq!((items.get(1), items.get(2), items.get(3), items.get(5)), (None, None, Some(&"c"), None));
        items.remove(4);
        items.iter_mut().for_each(|item| *item = "e");
        assert_eq!(items.take().collect::<Vec<_>>(), [(3, "e")]);
        assert_eq!((items.is_empty(), items.first(), items.push("f")), (true, 5, 5));
    }

    #[test]
    fn a_withdrawn_item_leaves_no_gap() {
        let mut items = Outstanding::after(4);
        assert_eq!(["a", "b", "c", "d"].map(|item| items.push(item)), [5, 6, 7, 8]);
        assert_eq!([items.withdraw(7), items.withdraw(5), items.withdraw(7)], [Some("c"), Some("a"), None]);
        assert_eq!(items.take().collect::<Vec<_>>(), [(5, "b"), (6, "d")]);
    }
}

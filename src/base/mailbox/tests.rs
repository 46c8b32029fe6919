use super::*;

#[cfg(not(loom))]
mod threads {
    use super::*;
    use std::time::Duration;

    fn parking() -> (Arc<ThreadPark>, Arc<Parking>) {
        let sleep = Arc::new(ThreadPark::default());
        (sleep.clone(), Parking::new(sleep))
    }

    #[test]
    fn a_consumer_that_defers_sleeps_through_batches_that_may_wait() {
        struct Woken(AtomicBool);
        impl Wake for Woken {
            fn wake(&self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        for (threshold, weight, batches, wakes) in [
            (9, Some(8), 1, false),
            (9, Some(9), 1, true),
            (9, Some(2), 4, false),
            (9, Some(3), 3, true),
            (99, Some(1), SLOTS as u32 - 1, false),
            (99, Some(1), SLOTS as u32, true),
            (9, None, 1, true),
            (0, Some(0), 1, true),
        ] {
            let woken = Arc::new(Woken(AtomicBool::new(false)));
            let consumer = Parking::new(woken.clone());
            let (mut sender, receiver) =
                link::<Vec<u32>>(consumer.clone(), Parking::new(Arc::new(ThreadPark::default())));
            receiver.defer_below(threshold);
            assert!(consumer.may_sleep(|| receiver.is_empty()));
            for n in 0..batches {
                sender.batch().push(n);
                assert_eq!(sender.flush_deferrable(|_| weight), Flush::Sent);
            }
            assert_eq!(woken.0.load(Ordering::Relaxed), wakes, "{threshold} {weight:?} {batches}");
        }
    }

    #[test]
    fn batches_that_may_wait_are_bounded_and_keep_their_order_among_urgent_ones() {
        for (urgent, most) in [(&[][..], SLOTS), (&[3], SLOTS), (&[0, 5], 6)] {
            let (mut sender, mut receiver) = link::<Vec<usize>>(parking().1, parking().1);
            for n in 0..=most {
                sender.batch().push(n);
                assert_eq!(sender.can_flush(), n < most);
                let flush = sender.flush_deferrable(|_| (!urgent.contains(&n)).then_some(1));
                assert_eq!(flush, if n < most { Flush::Sent } else { Flush::Busy });
            }
            assert_eq!(*receiver.take().expect("the first"), [0]);
            assert!(sender.can_flush() && sender.flush() == Flush::Sent);
            assert!(std::iter::from_fn(|| receiver.take().map(|batch| batch[0])).eq(1..=most));
        }
    }

    #[test]
    fn two_batches_are_in_flight_while_the_third_is_filled() {
        let (mut sender, mut receiver) = link::<Vec<u32>>(parking().1, parking().1);
        assert_eq!(sender.flush(), Flush::Empty);
        for n in 0..2 {
            sender.batch().push(n);
            assert_eq!(sender.flush(), Flush::Sent);
        }
        sender.batch().push(2);
        assert_eq!(sender.flush(), Flush::Busy);
        sender.batch().push(3);
        assert!(!sender.can_flush());
        assert_eq!(*receiver.take().expect("the first"), [0]);
        assert!(sender.can_flush());
        assert_eq!(sender.flush(), Flush::Sent);
        assert_eq!(*receiver.take().expect("the second"), [1]);
        assert_eq!(*receiver.take().expect("what was filled meanwhile"), [2, 3]);
        assert!(receiver.take().is_none());
    }

    #[test]
    fn capacity_comes_back() {
        let (mut sender, mut receiver) = link::<Vec<u32>>(parking().1, parking().1);
        for round in 0..6 {
            sender.batch().extend(0..1000);
            assert_eq!(sender.flush(), Flush::Sent);
            drop(receiver.take());
            assert!(round < 2 || sender.batch().capacity() >= 1000, "round {round}");
            assert!(sender.batch().is_empty());
        }
    }

    #[test]
    fn a_wake_before_the_sleep_ends_it() {
        let (sleep, parking) = parking();
        assert!(parking.may_sleep(|| true));
        parking.notify();
        sleep.sleep(None); // would hang if the wake were lost
        parking.awake();
        parking.notify(); // the thread is not parked, so it is not woken
        sleep.sleep(Some(Duration::ZERO));
    }

    #[test]
    fn everything_arrives_in_order_through_sleeping_threads() {
        let (to_sleep, to) = parking();
        let (from_sleep, from) = parking();
        let (mut sender, mut receiver) = link::<Vec<u64>>(to.clone(), from.clone());
        let last = 200_000;
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for n in 1..=last {
                    sender.batch().push(n);
                    sender.flush();
                }
                while sender.flush() == Flush::Busy {
                    if from.may_sleep(|| !sender.can_flush()) {
                        from_sleep.sleep(None);
                    }
                    from.awake();
                }
            });
            let mut expected = 1;
            while expected <= last {
                while let Some(batch) = receiver.take() {
                    for n in batch.iter() {
                        assert_eq!(*n, expected);
                        expected += 1;
                    }
                }
                if to.may_sleep(|| receiver.is_empty()) && expected <= last {
                    to_sleep.sleep(None);
                }
                to.awake();
            }
        });
    }
}

/// Checks the shipped code under every interleaving that loom explores. Run by `.ci/loom`.
#[cfg(loom)]
mod loom_models {
    use super::*;
    use loom::sync::Notify;

    struct LoomWake(Notify);

    impl Wake for LoomWake {
        fn wake(&self) {
            self.0.notify();
        }
    }

    fn parking() -> (Arc<LoomWake>, Arc<Parking>) {
        let wake = Arc::new(LoomWake(Notify::new()));
        (wake.clone(), Parking::new(wake))
    }

    /// Loom reports a deadlock if a wake is lost.
    #[test]
    fn loom_a_receiver_that_sleeps_is_woken() {
        loom::model(|| {
            let (sleep, consumer) = parking();
            let (_, producer) = parking();
            let (mut sender, mut receiver) = link::<Vec<u32>>(consumer.clone(), producer);
            let thread = loom::thread::spawn(move || {
                for n in 0..2 {
                    sender.batch().push(n);
                    assert_eq!(sender.flush(), Flush::Sent);
                }
            });
            let mut seen = Vec::new();
            while seen.len() < 2 {
                while let Some(batch) = receiver.take() {
                    seen.extend(batch.iter().copied());
                }
                if seen.len() < 2 && consumer.may_sleep(|| receiver.is_empty()) {
                    sleep.0.wait();
                }
                consumer.awake();
            }
            assert_eq!(seen, [0, 1]);
            thread.join().expect("no panic");
        });
    }

    #[test]
    fn loom_a_receiver_that_defers_no_longer_is_woken() {
        loom::model(|| {
            let (sleep, consumer) = parking();
            let (_, producer) = parking();
            let (mut sender, receiver) = link::<Vec<u32>>(consumer.clone(), producer);
            receiver.defer_below(2);
            let thread = loom::thread::spawn(move || {
                sender.batch().push(0);
                assert_eq!(sender.flush_deferrable(|_| Some(1)), Flush::Sent);
            });
            receiver.defer_below(0);
            if consumer.may_sleep(|| receiver.is_empty()) {
                sleep.0.wait();
            }
            thread.join().expect("no panic");
        });
    }

    #[test]
    fn loom_a_starved_sender_is_woken() {
        loom::model(|| {
            let (_, consumer) = parking();
            let (sleep, producer) = parking();
            let (mut sender, mut receiver) = link::<Vec<u32>>(consumer, producer.clone());
            for n in 0..2 {
                sender.batch().push(n);
                assert_eq!(sender.flush(), Flush::Sent);
            }
            let thread = loom::thread::spawn(move || drop(receiver.take()));
            sender.batch().push(2);
            while sender.flush() != Flush::Sent {
                if producer.may_sleep(|| !sender.can_flush()) {
                    sleep.0.wait();
                }
                producer.awake();
            }
            thread.join().expect("no panic");
        });
    }
}

package selftest

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
)

type withReceipt = receipt.AppendWithReceipt

// showsReceipts returns a fault that changes receipts that are read or found again.
func showsReceipts(change func(r *receipt.Receipt)) fault {
	return shows(func(all *[]receipt.Receipt) {
		for i := range *all {
			change(&(*all)[i])
		}
	}).and(shows(func(r *receipt.Result) {
		if r.AlreadyRecorded {
			change(&r.Receipt)
		}
	}))
}

// noReceipt carries out an append and keeps no receipt of it.
func noReceipt(ctx context.Context, b *broken, r withReceipt) (any, error) {
	a, err := b.Backend.AppendEvents(ctx, r.AppendEvents)
	if err != nil {
		return nil, err
	}
	one := receipt.Receipt{Key: r.Key(), Outcome: receipt.NoEvents, Epoch: r.Epoch, RecordedAt: model.Microseconds(b.clock.Now()), Response: r.Response}
	if a.Count > 0 {
		one.Outcome, one.Sequence, one.First, one.Last = receipt.Appended, a.Sequence, a.First, a.Last
	}
	return receipt.Result{Receipt: one, Settlement: a.Settlement}, nil
}

// foundAgain returns a fault that keeps no receipt if it does not like the one that is there.
func foundAgain(another func(known receipt.Receipt, r withReceipt) bool) fault {
	return instead(func(ctx context.Context, b *broken, r withReceipt, next func(withReceipt) (any, error)) (any, error) {
		v, err := next(r)
		if known, ok := v.(receipt.Result); ok && known.AlreadyRecorded && another(known.Receipt, r) {
			return noReceipt(ctx, b, r)
		}
		return v, err
	})
}

var receiptMutants = []mutant{
	{"keeps no receipt", inEvents + " fixtures/effect_without_events fixtures/first_writer_wins", foundAgain(func(receipt.Receipt, withReceipt) bool { return true })},
	{"the epoch is part of a receipt's key", inEvents, foundAgain(func(known receipt.Receipt, r withReceipt) bool { return known.Epoch != r.Epoch })},
	{"the sequence is part of a receipt's key", inEvents, foundAgain(func(known receipt.Receipt, r withReceipt) bool { return known.Sequence != r.Sequence.Named().Name })},
	{"a receipt has the first event alone", inEvents, shows(func(r *receipt.Result) { r.Receipt.Last = r.Receipt.First })},
	{"answers with the new response", inEvents, returns(func(_ *broken, r withReceipt, res *receipt.Result, _ *error) { res.Receipt.Response = r.Response })},
	{"checks a request before it looks for the receipt", inMalformed, returns(func(_ *broken, r withReceipt, res *receipt.Result, err *error) {
		if bad := r.Check(); bad != nil {
			*res, *err = receipt.Result{}, bad
		}
	})},
	{"checks the scopes before it looks for the receipt", inEvents, instead(func(ctx context.Context, b *broken, r withReceipt, next func(withReceipt) (any, error)) (any, error) {
		if err := dry(ctx, b, eventlog.AppendEvents{Sequence: r.Sequence, Scopes: r.Scopes}); model.Is[*eventlog.ScopesViolatedError](err) {
			return nil, err
		}
		return next(r)
	})},
	{"a refused append leaves its receipt", inEvents, instead(func(ctx context.Context, b *broken, r withReceipt, next func(withReceipt) (any, error)) (any, error) {
		v, err := next(r)
		if model.Is[*eventlog.ViolationsError](err) {
			_, _ = b.Backend.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: r.Key()}, Reasons: []string{"refused"}})
		}
		return v, err
	})},
	{"sorts the reasons", inEvents + " " + inContents, showsReceipts(func(r *receipt.Receipt) { slices.Sort(r.Reasons) })},
	{"loses repeated reasons", inEvents, showsReceipts(func(r *receipt.Receipt) { r.Reasons = slices.Compact(r.Reasons) })},
	{"compacts responses", inEvents, showsReceipts(func(r *receipt.Receipt) {
		if r.Response != nil {
			r.Response = compact(r.Response)
		}
	})},
	{"null is no response", inEvents, showsReceipts(func(r *receipt.Receipt) {
		if string(r.Response) == "null" {
			r.Response = nil
		}
	})},
	{"no response is an empty one", inEvents, shows(func(r *receipt.Result) { r.Receipt.Response = append([]byte{}, r.Receipt.Response...) })},
	{"truncates long responses", inLargest, showsReceipts(func(r *receipt.Receipt) { r.Response = r.Response[:min(len(r.Response), 60_000)] })},
	{"accepts responses that are not JSON", inMalformed, sends(func(_ *broken, r *withReceipt) {
		if string(r.Response) == "{" {
			r.Response = nil
		}
	})},
	{"finds a receipt whatever the case", inNames, instead(func(_ context.Context, _ *broken, key receipt.Key, next func(receipt.Key) (any, error)) (any, error) {
		v, err := next(key)
		if model.Is[*receipt.UnknownReceiptError](err) {
			key.Occurrence, key.Effect = strings.ToLower(key.Occurrence), strings.ToLower(key.Effect)
			return next(key)
		}
		return v, err
	})},
	{"an unknown receipt is an empty one", inEvents, fails(func(*receipt.UnknownReceiptError) error { return nil })},
	{"has one namespace for receipts", inNames, instead(func(ctx context.Context, b *broken, r receipt.RecordEffect, next func(receipt.RecordEffect) (any, error)) (any, error) {
		other := r.Key
		other.Namespace.Name = r.Occurrence
		if known, err := b.Backend.ReadReceipt(ctx, other); err == nil {
			return known, nil
		}
		return next(r)
	})},
	{"lists one receipt of an occurrence", inEvents, shows(func(all *[]receipt.Receipt) {
		*all = slices.CompactFunc(*all, func(x, y receipt.Receipt) bool { return x.Key.Occurrence == y.Key.Occurrence })
	})},
	{"lists a hundred receipts", inLargest, shows(func(all *[]receipt.Receipt) { *all = (*all)[:min(100, len(*all))] })},
	{"lists receipts in any order", inEvents, shows(func(all *[]receipt.Receipt) { slices.Reverse(*all) })},
	{"keeps epochs as floats", inEvents + " " + inNumbers, showsReceipts(func(r *receipt.Receipt) { r.Epoch = asFloat(r.Epoch) })},
	{"records a time that is not the store's", inEvents, shows(func(r *receipt.Result) { r.Receipt.RecordedAt = time.Now() })},
	{"a record is an event", inEvents + " fixtures/effect_without_events", instead(func(ctx context.Context, b *broken, r receipt.RecordEffect, next func(receipt.RecordEffect) (any, error)) (any, error) {
		v, err := next(r)
		if known, _ := v.(receipt.Result); err == nil && !known.AlreadyRecorded {
			_, _ = b.Backend.AppendEvents(ctx, eventlog.AppendEvents{Sequence: eventlog.Sequence{Namespace: r.Namespace, Name: "orders"}, Events: sample.Notes(1)})
		}
		return v, err
	})},
}

type saving = eventlog.SaveObserver

// saves returns a fault that changes requests to save an observer that exists.
func saves(change func(r *saving, known eventlog.ObserverState)) fault {
	return sends(func(b *broken, r *saving) {
		if known, err := b.Backend.ReadObserver(context.Background(), r.Key); err == nil && isValid(*r) {
			change(r, known)
		}
	})
}

// showsPartitions returns a fault that changes partitions that are read.
func showsPartitions(change func(p *eventlog.Partition)) fault {
	return shows(func(all *[]eventlog.Partition) {
		for i := range *all {
			change(&(*all)[i])
		}
	})
}

var observerMutants = []mutant{
	{"a new observer begins at zero", inEvents, sends(func(_ *broken, r *eventlog.ClaimObserver) { r.StartAt = 0 })},
	{"a holder that claims again keeps its fence", inEvents, instead(func(ctx context.Context, b *broken, r eventlog.ClaimObserver, next func(eventlog.ClaimObserver) (any, error)) (any, error) {
		if s, err := b.Backend.ReadObserver(ctx, r.Key); err == nil && s.Holder == r.Holder && isValid(r) {
			return b.Backend.SaveObserver(ctx, saving{Key: r.Key, Fence: s.Fence, Lease: r.Lease})
		}
		return next(r)
	})},
	{"a late save moves the cursor back", inEvents, returns(func(_ *broken, r saving, s *eventlog.ObserverState, err *error) {
		if *err == nil {
			s.Next = r.Next
		}
	})},
	{"counts a failure twice", inEvents, saves(func(r *saving, _ eventlog.ObserverState) {
		for i := range r.Partitions {
			r.Partitions[i].Attempt = 0
		}
	})},
	{"forgets what operators skip", inEvents, shows(func(all *[]eventlog.Partition) {
		*all = slices.DeleteFunc(*all, func(p eventlog.Partition) bool { return p.Reason != "" })
	})},
	{"skips whatever event is next", inEvents, instead(func(ctx context.Context, b *broken, r eventlog.RetryPartition, next func(eventlog.RetryPartition) (any, error)) (any, error) {
		if all, _ := b.Backend.ReadPartitions(ctx, eventlog.ReadPartitions{Key: r.Key, Source: r.Source}); len(all) == 1 && isValid(r) {
			r.Event = all[0].From
		}
		return next(r)
	})},
	{"reads on in another sequence", inEvents + " events/numbers_belong_to_one_incarnation", fails(func(*eventlog.IncarnationError) error { return nil })},
	{"a cursor passes the end of its sequence", inEvents, instead(func(_ context.Context, _ *broken, r saving, next func(saving) (any, error)) (any, error) {
		s, err := next(r)
		if ahead, ok := errors.AsType[*eventlog.AheadError](err); ok {
			r.Next = ahead.Next
			return next(r)
		}
		return s, err
	})},
	{"reads from a number that does not exist yet", inEvents, fails(func(*eventlog.AheadError) error { return nil })},
	{"takes an observer from its holder", inEvents, instead(func(_ context.Context, _ *broken, r eventlog.ClaimObserver, next func(eventlog.ClaimObserver) (any, error)) (any, error) {
		s, err := next(r)
		if held, ok := errors.AsType[*eventlog.ObserverHeldError](err); ok {
			r.Holder = held.Holder
			return next(r)
		}
		return s, err
	})},
	{"a lease is at most a minute", inEvents, saves(func(r *saving, _ eventlog.ObserverState) { r.Lease = min(r.Lease, time.Minute) })},
	{"keeps cursors as floats", inNumbers, sends(func(_ *broken, r *eventlog.ClaimObserver) { r.StartAt = asFloat(r.StartAt) })},
	{"ignores an observer's fence", inEvents, saves(func(r *saving, s eventlog.ObserverState) { r.Fence = s.Fence })},
	{"accepts a greater fence of an observer", inEvents, saves(func(r *saving, s eventlog.ObserverState) { r.Fence = min(r.Fence, s.Fence) })},
	{"refuses to save when the lease is over", inEvents, instead(func(ctx context.Context, b *broken, r saving, next func(saving) (any, error)) (any, error) {
		if s, err := b.Backend.ReadObserver(ctx, r.Key); err == nil && isValid(r) && !s.Now.Before(s.LeaseUntil) {
			return nil, &eventlog.StaleObserverError{Observer: s.Key, Fence: r.Fence, Current: s.Fence}
		}
		return next(r)
	})},
	{"releases nothing", inEvents, saves(func(r *saving, _ eventlog.ObserverState) { r.Release = false })},
	{"an unknown observer is an empty one", inEvents, fails(func(*eventlog.UnknownObserverError) error { return nil })},
	{"waits equally long after each failure", inEvents, showsPartitions(func(p *eventlog.Partition) {
		if p.Attempts > 1 {
			p.RetryAt = p.RetryAt.Add(-time.Second)
		}
	})},
	{"quarantines too early", inCalls, showsPartitions(func(p *eventlog.Partition) { p.Quarantined = p.Quarantined || p.Attempts >= 10 })},
	{"never quarantines", inCalls, showsPartitions(func(p *eventlog.Partition) { p.Quarantined = false })},
	{"keeps partitions that are done", inEvents, saves(func(r *saving, _ eventlog.ObserverState) {
		for i := range r.Partitions {
			r.Partitions[i].Done = false
		}
	})},
	{"an operator may retry any partition", inEvents, fails(func(*eventlog.NotFailedError) error { return nil })},
	{"refuses error texts with a NUL", inContents, instead(func(_ context.Context, _ *broken, r saving, next func(saving) (any, error)) (any, error) {
		if slices.ContainsFunc(r.Partitions, func(p eventlog.PartitionProgress) bool { return strings.Contains(p.Error, "\x00") }) {
			return nil, errDriver
		}
		return next(r)
	})},
	{"truncates error texts to a kilobyte", inContents, showsPartitions(func(p *eventlog.Partition) { p.LastError = p.LastError[:min(1<<10, len(p.LastError))] })},
	{"a replay leaves the holder", inEvents, instead(func(ctx context.Context, b *broken, r eventlog.ReplayObserver, next func(eventlog.ReplayObserver) (any, error)) (any, error) {
		s, err := b.Backend.ReadObserver(ctx, r.Key)
		if err != nil || r.Source != "" || !isValid(r) || r.From > s.Next {
			return next(r)
		}
		return b.Backend.SaveObserver(ctx, saving{Key: r.Key, Fence: s.Fence, Next: r.From})
	})},
	{"drops no observer", "results/observers", instead(func(context.Context, *broken, eventlog.DropObserver, func(eventlog.DropObserver) (any, error)) (any, error) {
		return struct{}{}, nil
	})},
	{"does not mark a replay", inEvents, shows(func(s *eventlog.ObserverState) { s.ReplayBefore = 0 })},
	{"replays all partitions instead of one", inEvents, sends(func(_ *broken, r *eventlog.ReplayObserver) { r.Source = "" })},
	{"lists partitions whatever their case", inNames, shows(func(all *[]eventlog.Partition) {
		slices.SortStableFunc(*all, func(x, y eventlog.Partition) int {
			return strings.Compare(strings.ToLower(x.Source), strings.ToLower(y.Source))
		})
	})},
	{"all partitions are due", inNumbers, sends(func(_ *broken, r *eventlog.ReadPartitions) { r.Due = false })},
	{"folds the names of observers", inEvents + " " + inNames, sends(func(_ *broken, r *eventlog.ClaimObserver) { r.Key.Name = strings.ToLower(r.Key.Name) })},
	{"saves a thousand partitions", inLargest, sends(func(_ *broken, r *saving) { r.Partitions = r.Partitions[:min(1_000, len(r.Partitions))] })},
	{"limits a list of partitions to a hundred", inLargest, sends(func(_ *broken, r *eventlog.ReadPartitions) {
		if r.Limit == 0 {
			r.Limit = 100
		}
	})},
	{"accepts malformed claims", inMalformed, returns(func(_ *broken, _ eventlog.ClaimObserver, _ *eventlog.ObserverState, err *error) {
		if errors.Is(*err, countersign.ErrMalformed) {
			*err = nil
		}
	})},
}

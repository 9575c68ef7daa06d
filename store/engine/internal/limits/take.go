package limits

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// In a book that has locked its limits, an ended lease leaves room only while the transaction has locked its job too. It is voided at the
// end, and only if its place was taken: until then its worker may still complete it.

// lockEnded locks the jobs with ended leases in the keys that need their room. All other such places count as held.
func (b *Book) lockEnded(ctx context.Context, tx driver.Reader, checked []*Use, demand map[Key]int, now time.Time) error {
	needed := func(u *Use) []Place {
		if u.freePlaces()-len(u.ended) >= demand[keyOfRow(u.Row)] {
			return nil
		}
		return u.ended
	}
	locked, err := readJobs(ctx, tx, lockLeaseIfFree, checked, needed)
	if err != nil {
		return err
	}
	for _, u := range checked {
		ended := u.ended
		u.ended = nil
		for _, p := range ended {
			job, isLocked := locked[p.job()]
			if !isLocked {
				u.places = append(u.places, p)
				continue
			}
			txn.Put(&b.voidable, p.job(), job)
			u.sort([]Place{p}, locked, now) // it can have been renewed before the lock
		}
	}
	return nil
}

// Release follows each change of a locked job that ends its lease.
func (b *Book) Release(job jobqueue.JobKey) {
	if _, isVoidable := b.voidable[job]; !isVoidable { // then a later check drops its places
		return
	}
	delete(b.voidable, job)
	for _, u := range b.uses {
		u.ended = slices.DeleteFunc(u.ended, func(p Place) bool { return p.job() == job })
	}
}

// ampleRoom is from how many free places on the end of a job is not worth a notice, which wakes every process. Before anybody has to wait,
// so many more jobs must have begun, and these do send one.
const ampleRoom = 100

// Take gives a new lease its place in each limit of its trigger, and uses up their tokens. It reports whether others may come
// to wait for one of these places. The keys were read.
func (b *Book) Take(queueKey int64, leased queuerules.Item, now time.Time) (isScarce bool) {
	for _, limit := range b.LimitsOf(leased.Trigger) {
		u := b.uses[KeyOf(limit, leased.Scope, leased.LimitKey)]
		u.places = append(u.places, Place{queueKey, leased.Number, leased.Epoch})
		u.Row.RateAt = u.bucket().Take(1, now)
		u.isChanged = true
		isScarce = isScarce || u.freePlaces() < ampleRoom
		if u.firstEnd.IsZero() || leased.LeaseUntil.Before(u.firstEnd) {
			u.firstEnd = leased.LeaseUntil
		}
	}
	return isScarce
}

// Write stores what was taken, and voids the ended leases whose places that has used.
func (b *Book) Write(ctx context.Context, tx driver.Tx, now time.Time) error {
	if len(b.uses) == 0 {
		return nil
	}
	voided := table.Update(schema.OccurrenceTable, jobqueue.MoveOccurrence)
	for _, k := range slices.SortedFunc(maps.Keys(b.uses), Key.compare) {
		u := b.uses[k]
		for u.isChanged && len(u.ended) > u.freePlaces() {
			job := b.voidable[u.ended[0].job()]
			item := job.ToItem(countersign.Scope{EventStore: b.eventStore}) // the row has no other part of the scope
			voided.Add(schema.NewOccurrenceRow(job.Queue, queuerules.Void(item), now))
			b.Release(jobqueue.KeyOf(job))
		}
	}
	return tx.Write(ctx, append(writeUses(slices.Collect(maps.Values(b.uses)), now), voided.Write)...)
}

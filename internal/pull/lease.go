package pull

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
)

// A leaseError says that a lease can't be extended, now or later.
type leaseError struct{ reason string }

func (e *leaseError) Error() string        { return "the lease can't be extended: " + e.reason }
func (e *leaseError) Is(target error) bool { return target == countersign.ErrRefused }

// totalLeaseMargin keeps a request within MaxTotalLease although it takes time to reach the broker.
const totalLeaseMargin = time.Minute

// allowedLease shortens a lease that begins now to the broker's limits, and to whole seconds.
func (s *Source) allowedLease(d *delivery, wanted time.Duration) time.Duration {
	allowed := min(wanted, s.broker.MaxLease)
	if total := s.broker.MaxTotalLease; total > 0 {
		allowed = min(allowed, total-totalLeaseMargin-time.Since(d.fetched))
	}
	return max(allowed.Truncate(time.Second), 0)
}

// expiryOf returns when a consumer loses a message for good. A last delivery ends with the broker's MaxTotalLease, and
// the broker then makes the dead letter, without the key and without a record in the store.
func (s *Source) expiryOf(m Message, fetched time.Time) time.Time {
	if !m.LastDelivery || s.broker.MaxTotalLease == 0 {
		return m.ExpiresAt
	}
	end := fetched.Add(s.broker.MaxTotalLease)
	if m.ExpiresAt.IsZero() || end.Before(m.ExpiresAt) {
		return end
	}
	return m.ExpiresAt
}

// extend renews the leases of deliveries from one batch. It returns the error of the first one, because
// a follower that runs out only comes again.
func (s *Source) extend(ctx context.Context, group []*delivery) error {
	first := group[0]
	if !first.isLeased() {
		return ack.Safe(&leaseError{"it has ended"})
	}
	lease := s.allowedLease(first, first.lease)
	if lease < first.lease && lease <= time.Until(first.deadline) {
		return ack.Safe(&leaseError{fmt.Sprintf("the broker limits a delivery to %v", s.broker.MaxTotalLease)})
	}
	return s.setLeases(ctx, group, lease)[0]
}

// giveBack lets deliveries from one batch come again after a delay, which is rounded up to seconds.
func (s *Source) giveBack(ctx context.Context, group []*delivery, delay time.Duration) error {
	delay = min(delay, s.broker.MaxLease) + time.Second - 1
	return errors.Join(s.setLeases(ctx, group, s.allowedLease(group[0], delay))...)
}

// setLeases returns one error, or nil, for each delivery. It leaves out those whose lease has ended: a
// stale handle could change the lease of the consumer that has the message now.
func (s *Source) setLeases(ctx context.Context, group []*delivery, lease time.Duration) []error {
	errs := make([]error, len(group))
	var handles []string
	var indexes []int
	for i, d := range group {
		if d.isLeased() {
			handles = append(handles, d.message.Handle)
			indexes = append(indexes, i)
		}
	}
	if len(handles) == 0 {
		return errs
	}
	deadline := time.Now().Add(lease)
	results := retryTransient(ctx, handles, func(handles []string) []error {
		return s.broker.SetLease(ctx, handles, int32(lease/time.Second))
	})
	for i, err := range results {
		errs[indexes[i]] = s.broker.explain("the lease was not changed", err)
		if err == nil {
			group[indexes[i]].deadline = deadline
		}
	}
	return errs
}

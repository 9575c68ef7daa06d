package pull

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

// A delivery is a leased message. Those behind it in its group share its fate: they are extended with
// it, given back with it, and run out with it. So they need no timer, and have the same cap.
type delivery struct {
	source  *Source
	message Message
	lease   time.Duration
	fetched time.Time // not after the broker has delivered it

	// mu is held during a request, so that an extension can't overtake a Nack and replace its delay.
	// It also guards the followers' fields, until one of them is ready.
	mu         sync.Mutex
	deadline   time.Time   // not after the end of the lease
	followers  []*delivery // the later messages of its group in its batch
	isAnswered bool
}

func (d *delivery) Message() ack.Message { return d.message.Message }

func (d *delivery) Envelope() ack.Envelope {
	if d.message.Envelope == nil {
		return ack.Envelope{RoutingKey: []byte(d.message.Group), Body: d.message.Payload}
	}
	return d.message.Envelope()
}

// group returns the delivery and its followers.
func (d *delivery) group() []*delivery { return append([]*delivery{d}, d.followers...) }

func (d *delivery) isLeased() bool { return time.Now().Before(d.deadline) }

// isObsolete reports whether a waiting delivery has run out, and the broker will repeat it.
func (d *delivery) isObsolete() bool { return !d.isLeased() && !d.message.LastDelivery }

// Ack confirms nothing after the lease has ended: the broker may accept the stale handle, and keep the message.
func (d *delivery) Ack(ctx context.Context) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.beginAnswer()
	defer d.settle(ctx) // the work is done, whatever the broker says
	err := d.acknowledge(ctx)
	return err == nil && d.source.broker.Confirms && !d.message.IsUnconfirmed && d.isLeased(), err
}

func (d *delivery) acknowledge(ctx context.Context) error {
	return d.source.broker.explain("the acknowledgment was not accepted", d.source.acks.do(ctx, d.message.Handle))
}

func (d *delivery) Reject(ctx context.Context, reason string) error {
	if err := broker.CheckKept(ctx, d.message.Keeper); err != nil {
		return errors.Join(err, d.Nack(ctx, reason, ack.FirstRetry))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.beginAnswer()
	defer d.settle(ctx)
	if err := d.CopyToDeadLetters(ctx, reason); err != nil {
		return err
	}
	return d.acknowledge(ctx)
}

// HasBrokersKey tells a gate that the key is the broker's id, which a redrive from the dead letters changes.
func (d *delivery) HasBrokersKey() bool { return d.message.Key == d.message.ID }

// SetKey is for a gate that has the record of the message under another key. A dead letter then gets that key.
func (d *delivery) SetKey(key string) { d.message.Key = key }

// IsLeased tells a gate that no other consumer can have got the message since this delivery.
func (d *delivery) IsLeased() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.isLeased()
}

// MayLeaveEarly tells a gate that any delivery can be the last one before the broker's policy takes the message.
func (d *delivery) MayLeaveEarly() bool { return d.message.MayLeaveEarly }

// CopyToDeadLetters copies the message with its key, if its queue has a policy. It is no answer: a gate then
// acknowledges the delivery, or gives it back to the broker's policy if the copy has failed.
func (d *delivery) CopyToDeadLetters(ctx context.Context, reason string) error {
	if d.message.DeadLetter == nil {
		return nil
	}
	return d.source.broker.explain("the dead letter was not stored", d.message.DeadLetter(ctx, d.message.Key, reason))
}

// Nack gives the followers back too, because they must not overtake the message. After its last delivery
// it leaves the queue, and they go on: the broker has counted their deliveries with its own, so they would
// become dead letters without a single try.
func (d *delivery) Nack(ctx context.Context, _ string, delay time.Duration) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.beginAnswer()
	defer d.settle(ctx)
	if d.message.LastDelivery {
		return d.source.giveBack(ctx, []*delivery{d}, delay)
	}
	group := d.group()
	d.followers = nil
	return d.source.giveBack(ctx, group, delay)
}

func (d *delivery) Extend(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isAnswered {
		return nil
	}
	return d.source.extend(ctx, d.group())
}

// beginAnswer notes that the handler has ended. The caller holds mu.
func (d *delivery) beginAnswer() {
	d.isAnswered = true
	d.source.acks.running.Add(-1)
}

// settle makes the first follower ready, with most of a lease. The caller holds mu.
func (d *delivery) settle(ctx context.Context) {
	followers := d.followers
	d.followers = nil
	if len(followers) == 0 {
		d.source.settled(nil)
		return
	}
	next := followers[0]
	if time.Until(next.deadline) < d.lease*4/5 {
		_ = d.source.extend(ctx, followers) // if this fails, the former deadline holds
	}
	next.followers = followers[1:]
	next.message.Deadline = next.deadline
	d.source.settled(next)
}

// A leaseError says that a lease can't be extended, now or later.
type leaseError struct{ reason string }

func (e *leaseError) Error() string { return "the lease can't be extended: " + e.reason }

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

package pull

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// A Source fetches as many messages as its caller has room for, with concurrent requests while the
// queue has a backlog. So only a message that is behind another one of its group waits here.
type Source struct {
	broker  Broker
	acks    batcher
	changed chan struct{} // wakes Receive

	mu       sync.Mutex
	ready    []*delivery // that Receive can return
	handling int         // deliveries that were returned, and have no answer yet
	failure  error       // of a fetch; Receive returns it once
	fetches  map[*fetch]struct{}
	asked    int // the sum of the sizes of fetches
	parallel int // how many fetches may be under way: more after one with messages, fewer after an empty one
}

var (
	_ ack.LimitedSource  = (*Source)(nil)
	_ ack.BufferedSource = (*Source)(nil)
	_ ack.ReplaySource   = (*Source)(nil)
)

// A fetch is a request for messages that is under way.
type fetch struct {
	size   int
	cancel context.CancelFunc
	done   chan struct{} // closed when its result is in the source
}

// worthAFetch is the size from which a fetch doesn't wait. It is a little less than half of the default
// concurrency, so that one batch can be on its way while another one is handled.
const worthAFetch = 30

// maxFetches is how many fetches can be under way at any concurrency. When a backlog ends, they all wait at the broker.
// A server can limit the requests on one HTTP/2 connection, often to 100, and acknowledgments need some of those.
const maxFetches = 64

// shortestIdleFetch keeps a broker that answers an idle fetch at once from causing a busy loop.
const shortestIdleFetch = 50 * time.Millisecond

// New returns a source. It makes no request.
func New(b Broker) *Source {
	return &Source{
		broker:   b,
		acks:     batcher{send: b.Acknowledge, size: b.AcknowledgeSize},
		changed:  make(chan struct{}, 1),
		fetches:  map[*fetch]struct{}{},
		parallel: 1,
	}
}

// Confirms implements [ack.Source].
func (s *Source) Confirms() bool { return s.broker.Confirms }

// DeliveryLimit implements [ack.LimitedSource].
func (s *Source) DeliveryLimit() int { return s.broker.DeliveryLimit() }

// DecodeLetter implements [ack.ReplaySource].
func (s *Source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return s.broker.DecodeLetter(e)
}

// Receive implements [ack.Source]. Its fetches outlast ctx, because a cancelled one can leave messages
// leased to nobody.
func (s *Source) Receive(ctx context.Context) (ack.Delivery, error) {
	if ctx == nil {
		return nil, &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	var gathered <-chan struct{}
	canGather := true
	for ctx.Err() == nil {
		d, err := s.next(ctx, canGather)
		if err != nil {
			return nil, err
		}
		if d != nil {
			return d, nil
		}
		if gathered == nil {
			gathered = timer.After(gatherDelay)
		}
		select {
		case <-s.changed:
		case <-gathered:
			canGather = false
		case <-ctx.Done():
		}
	}
	return nil, countersign.ContextError(ctx)
}

// next starts the fetches that there is room for, and returns what is ready, if anything is.
func (s *Source) next(ctx context.Context, canGather bool) (*delivery, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.ready) > 0 && s.ready[0].isObsolete() {
		s.popReady()
	}
	if s.failure == nil {
		s.startFetches(ctx, canGather)
	}
	if len(s.ready) > 0 {
		s.handling++
		s.acks.running.Add(1)
		return s.popReady(), nil
	}
	failure := s.failure
	s.failure = nil
	return nil, failure
}

// popReady removes the first ready delivery, and returns it. The caller holds mu.
func (s *Source) popReady() *delivery {
	d := s.ready[0]
	s.ready[0] = nil
	s.ready = s.ready[1:]
	return d
}

// startFetches asks for the messages that the caller of Receive has room for. The caller holds mu.
func (s *Source) startFetches(ctx context.Context, canGather bool) {
	capacity := ack.Capacity(ctx)
	largest := s.broker.FetchSize()
	for len(s.fetches) < s.parallel {
		size := min(capacity-len(s.ready)-s.asked, largest)
		if size < 1 || s.shouldWait(size, min(worthAFetch, largest), canGather) {
			return
		}
		fetching, cancel := context.WithCancel(context.WithoutCancel(ctx))
		f := &fetch{size: size, cancel: cancel, done: make(chan struct{})}
		s.fetches[f] = struct{}{}
		s.asked += size
		go s.runFetch(fetching, f)
	}
}

// shouldWait reports whether a fetch is small, and will be larger soon. The caller holds mu.
func (s *Source) shouldWait(size, worthwhile int, canGather bool) bool {
	if size >= worthwhile {
		return false
	}
	answering := s.handling - int(s.acks.running.Load())
	return len(s.fetches) > 0 || len(s.ready) > 0 || size+answering >= worthwhile || canGather && s.handling > 0
}

func (s *Source) runFetch(ctx context.Context, f *fetch) {
	defer close(f.done)
	defer f.cancel()
	began := time.Now()
	batch, err := s.broker.Fetch(ctx, f.size)
	if err == nil && len(batch.Messages) == 0 {
		_ = runner.Sleep(ctx, shortestIdleFetch-time.Since(began))
	}
	heads := s.newDeliveries(batch, began)

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(heads) > 0 {
		s.parallel = min(min(s.parallel, len(s.fetches))+1, maxFetches)
	} else {
		s.parallel = max(s.parallel/2, 1)
	}
	delete(s.fetches, f)
	s.asked -= f.size
	s.ready = append(s.ready, heads...)
	if err != nil {
		s.failure = err
	}
	s.wake()
}

// newDeliveries returns the first delivery of each group of a batch, and those without a group.
func (s *Source) newDeliveries(batch Batch, began time.Time) []*delivery {
	// A lease begins when the broker answers, which can be long after the request. Allow a tenth
	// of the lease for the way back.
	leased := time.Now().Add(-batch.Lease / 10)
	if leased.Before(began) {
		leased = began
	}
	var heads []*delivery
	groups := map[string]*delivery{}
	for _, m := range batch.Messages {
		m.Deadline = leased.Add(batch.Lease)
		m.ExpiresAt = s.expiryOf(m, began)
		d := &delivery{source: s, message: m, lease: batch.Lease, fetched: began, deadline: m.Deadline}
		if head := groups[m.Group]; head != nil {
			head.followers = append(head.followers, d)
			continue
		}
		heads = append(heads, d)
		if m.Group != "" {
			groups[m.Group] = d
		}
	}
	return heads
}

// settled is called when a delivery has its answer. next is its successor in the group, or nil.
func (s *Source) settled(next *delivery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handling--
	if next != nil {
		s.ready = append(s.ready, next)
	}
	s.wake() // in any case, the caller has more room now
}

func (s *Source) wake() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// StopFetching implements [ack.BufferedSource].
func (s *Source) StopFetching(ctx context.Context) ([]ack.Delivery, error) {
	ctx, cancel := context.WithTimeout(ctx, s.broker.StopGrace)
	defer cancel()
	s.mu.Lock()
	fetches := slices.Collect(maps.Keys(s.fetches))
	s.mu.Unlock()
	for _, f := range fetches {
		context.AfterFunc(ctx, f.cancel)
	}
	for _, f := range fetches {
		<-f.done
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var fetched []ack.Delivery
	for _, d := range s.ready {
		fetched = append(fetched, d)
	}
	s.handling += len(fetched)
	s.acks.running.Add(int64(len(fetched)))
	s.ready = nil
	s.failure = nil
	return fetched, nil
}

// Flush implements [ack.BufferedSource]. It gives back the messages whose turn has come since StopFetching.
func (s *Source) Flush(ctx context.Context) error {
	s.mu.Lock()
	waiting := s.ready
	s.ready = nil
	s.mu.Unlock()
	errs := make([]error, len(waiting))
	var requests sync.WaitGroup
	for i, d := range waiting {
		requests.Go(func() { errs[i] = errors.Join(s.giveBack(ctx, d.group(), 0), lastDeliveryError(d.group())) })
	}
	requests.Wait()
	return errors.Join(errs...)
}

// lastDeliveryError names the messages that become dead letters without a try, so that the log has them.
// That takes a stop behind a message that has used up all deliveries of its batch.
func lastDeliveryError(group []*delivery) error {
	var ids []string
	for _, d := range group {
		if d.message.LastDelivery {
			ids = append(ids, d.message.ID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	return fmt.Errorf("the consumer has stopped before the turn of the messages %q, and the broker will make them dead letters", ids)
}

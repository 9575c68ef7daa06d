package port

import (
	"context"
	"slices"
	"sync"

	"github.com/countersign/countersign"
)

// A Call is a public method that answers a probe.
type Call int

// For a probe of [Reach], the first five read nothing and find nothing. The others are for [Follow].
const (
	FindOccurrences Call = iota
	GetEvidence
	LockMessage
	ReadOccurrence
	ListEffects

	ListQueues
	CountEvidence
	ReadFeed // ReadEvents, for the feed of owners

	FindUniqueKey // for [FollowQueues]
)

// A probe collects the stores that one call comes to. Other methods ignore it, because a wrapper can use the call's
// context for requests of its own.
type probe struct {
	call Call

	mu     sync.Mutex
	queues []Queue // one for each offer
}

// Reach returns the port of the store that a call of db comes to. It makes that call with send only if db could lead elsewhere
// than to the port that it carries. If the call succeeds and comes to no store or to several, the error is a [*HiddenError].
func Reach(ctx context.Context, db any, call Call, send func(ctx context.Context) error) (Port, error) {
	if p := onlyPort(db, maxWrappers); p != nil {
		return p, nil
	}
	return ReachForWrite(ctx, db, call, send)
}

// ReachForWrite is [Reach] for a user's write that has no public method. It leaves the call out only for a backend, because a wrapper
// needs no field to lead its calls to the transaction of their context.
func ReachForWrite(ctx context.Context, db any, call Call, send func(ctx context.Context) error) (Port, error) {
	if IsUnwrapped(db) {
		return Carried(db), nil
	}
	ports, err := sendProbe(ctx, call, send)
	if err != nil {
		return nil, err
	}
	if len(ports) == 0 && isWhole(db) && Of(db) != nil { // it has not passed the context on
		return Of(db), nil
	}
	if len(ports) != 1 {
		return nil, &HiddenError{Remedy: Remedy(db)}
	}
	return ports[0], nil
}

// Follow makes a real call with send, and returns the ports of all stores that have answered it. If a wrapper has not passed the
// context on, that is the store that it embeds, or none.
func Follow(ctx context.Context, db any, call Call, send func(ctx context.Context) error) ([]Port, error) {
	if p := onlyPort(db, maxWrappers); p != nil {
		return []Port{p}, send(ctx)
	}
	ports, err := sendProbe(ctx, call, send)
	if p := Of(db); len(ports) == 0 && p != nil {
		ports = []Port{p}
	}
	return ports, err
}

// sendProbe makes a call with send, and returns each port that the call has come to once.
func sendProbe(ctx context.Context, call Call, send func(ctx context.Context) error) (ports []Port, err error) {
	queues, err := FollowQueues(ctx, call, send)
	for _, queue := range queues {
		if !slices.Contains(ports, queue.Port) {
			ports = append(ports, queue.Port)
		}
	}
	return ports, err
}

// Offer hands a port to the probe of a call, and reports whether it has one.
func Offer(ctx context.Context, call Call, offered Port) bool {
	return OfferQueue(ctx, call, Queue{Port: offered})
}

// A Queue is one queue of one store or transaction.
type Queue struct {
	Port  Port
	Scope countersign.Scope
}

// FollowQueues makes a call with send, and returns the queues that the call has come to. A wrapper can change both the
// store and the scope. If it has not passed the context on, there are none.
func FollowQueues(ctx context.Context, call Call, send func(ctx context.Context) error) ([]Queue, error) {
	p := &probe{call: call}
	err := send(Mark(ctx, func(m *Marks) { m.probe = p }))
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.queues), err
}

// OfferQueue is [Offer] for a call that also tells [FollowQueues] its scope.
func OfferQueue(ctx context.Context, call Call, offered Queue) bool {
	p := MarksOf(ctx).probe
	if p == nil || p.call != call {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queues = append(p.queues, offered)
	return true
}

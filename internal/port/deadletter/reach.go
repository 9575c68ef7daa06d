package deadletter

import (
	"context"
	"errors"
	"sync"

	"github.com/countersign/countersign"
)

// ErrUnsupported says that no [Store] can be reached. It matches [countersign.ErrRefused] and [errors.ErrUnsupported].
var ErrUnsupported error = unsupported{}

type unsupported struct{}

func (unsupported) Error() string {
	return "countersign: the store keeps no dead letters and no failed attempts: it is not built on package engine, or its wrapper does not pass on the context"
}

func (unsupported) Is(target error) bool {
	return target == countersign.ErrRefused || target == errors.ErrUnsupported
}

type requestKey struct{}

// A request collects the stores that a call reaches.
type request struct {
	mu     sync.Mutex
	stores []Store
}

// Reach returns the store that a call of GetEvidence, CountEvidence or LockMessage comes to. Such a GetEvidence or LockMessage reads
// nothing and finds nothing. If the call succeeds and comes to no store, or to several, the error is [ErrUnsupported].
func Reach(ctx context.Context, call func(ctx context.Context) error) (Store, error) {
	r := &request{}
	if err := call(context.WithValue(ctx, requestKey{}, r)); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.stores) == 0 {
		return nil, ErrUnsupported
	}
	for _, s := range r.stores {
		if s != r.stores[0] {
			return nil, ErrUnsupported
		}
	}
	return r.stores[0], nil
}

// Offer reports whether a call comes from [Reach]. If so, it hands over the store, which must be comparable.
func Offer(ctx context.Context, s Store) bool {
	r, ok := ctx.Value(requestKey{}).(*request)
	if !ok {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stores = append(r.stores, s)
	return true
}

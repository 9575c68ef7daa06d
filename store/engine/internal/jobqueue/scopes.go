package jobqueue

import (
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// MaxScopes bounds the memory of programs whose scopes keep changing.
const MaxScopes = 10_000

// PerScope has what a process remembers of each scope that it polls. It forgets everything when it is full. The zero value is empty.
type PerScope[T any] struct {
	mu     sync.Mutex
	states map[countersign.Scope]*T
}

// Of returns the state of a scope, and creates it if there is none.
func (s *PerScope[T]) Of(scope countersign.Scope, create func() *T) *T {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.states[scope]
	if state != nil {
		return state
	}
	if len(s.states) >= MaxScopes {
		clear(s.states)
	}
	state = create()
	txn.Put(&s.states, scope, state)
	return state
}

// Views has the last view of each scope. Claims and ticks share them. The zero value is empty.
type Views struct{ caches PerScope[ViewCache] }

// Of returns the cache of a scope.
func (v *Views) Of(scope countersign.Scope) *ViewCache {
	return v.caches.Of(scope, func() *ViewCache { return &ViewCache{scope: scope} })
}

// A ViewCache has the view of a scope that was read last. It can be outdated: [ViewCache.ReadSmall] checks it.
type ViewCache struct {
	scope countersign.Scope

	mu   sync.Mutex
	view View
}

// Last returns the view that was read last, or an empty one.
func (c *ViewCache) Last() View {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view
}

func (c *ViewCache) keep(view View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view = view
}

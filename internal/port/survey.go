package port

import (
	"context"
	"sync"
)

// A Survey is one look at a whole store: its caller lists the queues, and then asks each of them the same question. The engine answers
// from batches that it reads ahead. A user's wrapper still sees every call, and a store that knows nothing of it answers as usual.
type Survey struct {
	// Not a sync.Map: each package that uses the marks would compile its generic code again.
	mu     sync.Mutex
	states map[Port]any // so that several stores behind one wrapper are kept apart
}

// WithSurvey begins a survey. With the returned context:
//   - ReadQueue does not count completed and cancelled jobs. It returns the same triggers.
//   - Answers can be as old as the survey. So use the context for one look only, and write nothing with it.
func WithSurvey(ctx context.Context) context.Context {
	return Mark(ctx, func(m *Marks) { m.Survey = &Survey{states: map[Port]any{}} })
}

// SurveyState returns what a store keeps during the survey of ctx, or nil outside of a survey. It begins as the zero value.
func SurveyState[S any](ctx context.Context, store Port) *S {
	s := MarksOf(ctx).Survey
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.states[store] == nil {
		s.states[store] = new(S)
	}
	return s.states[store].(*S) //nolint:forcetypeassert // the engine keeps one type
}

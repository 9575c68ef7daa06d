package storetest

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// writeAfterTheEnd ends a transaction in each way that every backend has. Then it sends writes to the
// transaction, with a context that is still alive.
func writeAfterTheEnd(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	for _, way := range []struct {
		name    string
		commits bool
		end     func(cancel func()) error
	}{
		{"a commit", true, func(func()) error { return nil }},
		{"an error", false, func(func()) error { return errBody }},
		{"a panic", false, func(func()) error { panic(errBody) }},
		{"the end of the context", false, func(cancel func()) error {
			cancel()
			return nil
		}},
	} {
		ended, committed := s.endTransaction(way.name, way.end)
		if committed != way.commits {
			t.Fatalf("after %s: want committed = %v, got %v", way.name, way.commits, committed)
		}
		for _, req := range s.writes("after " + way.name) {
			s.model.name(req)
			got := ask(t.Context(), ended, clone(req))
			if !errors.Is(got.err, countersign.ErrRetryable) {
				s.failf(req, "after %s: want a retryable error such as %q, got %s", way.name, store.ErrTxDone, got)
			}
		}
		if answers, ok := ended.Store.(once.Tx); ok {
			err := answers.RecordAnswer(t.Context(), once.Record{Key: once.Key{Handler: "late", ID: way.name}, Answer: []byte("1")})
			if !errors.Is(err, countersign.ErrRetryable) {
				t.Errorf("RecordAnswer after %s: want a retryable error such as %q, got %v", way.name, store.ErrTxDone, err)
			}
		}
		s.compareAll()
	}
}

// endTransaction writes in a transaction, and calls end as the last step of its body. end can panic with errBody.
func (s *session) endTransaction(id string, end func(cancel func()) error) (ended *handle, committed bool) {
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	defer func() {
		panicked := recover()
		if panicked != nil && panicked != any(errBody) {
			panic(panicked)
		}
	}()
	cancellable := *s
	cancellable.T = withContext(ctx, s.T)
	err := cancellable.atomically(func(tx *session) error {
		ended = tx.store
		for _, req := range tx.writes(id) {
			s.model.name(req)
			tx.exchange(req)
		}
		return end(cancel)
	})
	if ended == nil {
		s.Fatalf("Atomically did not call its body: %v", err)
	}
	s.model = cancellable.model
	return ended, err == nil
}

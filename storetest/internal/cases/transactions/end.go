package transactions

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// writeAfterTheEnd ends a transaction in each way that every backend has. Then it sends writes to the
// transaction, with a context that is still alive.
func writeAfterTheEnd(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	for _, way := range []struct {
		name    string
		commits bool
		end     func(cancel func()) error
	}{
		{"a commit", true, func(func()) error { return nil }},
		{"an error", false, func(func()) error { return model.ErrBody }},
		{"a panic", false, func(func()) error { panic(model.ErrBody) }},
		{"the end of the context", false, func(cancel func()) error {
			cancel()
			return nil
		}},
	} {
		ended, committed := endTransaction(s, way.name, way.end)
		if committed != way.commits {
			t.Fatalf("after %s: want committed = %v, got %v", way.name, way.commits, committed)
		}
		for _, req := range s.Writes("after " + way.name) {
			s.Model.Name(req)
			got := session.Ask(t.Context(), ended, deep.Clone(req))
			if !errors.Is(got.Err, countersign.ErrRetryable) {
				s.Failf(req, "after %s: want a retryable error such as %q, got %s", way.name, store.ErrTxDone, got)
			}
		}
		if answers, ok := ended.Store.(once.Tx); ok {
			err := answers.RecordAnswer(t.Context(), once.Record{Key: once.Key{Handler: "late", ID: way.name}, Answer: []byte("1")})
			if !errors.Is(err, countersign.ErrRetryable) {
				t.Errorf("RecordAnswer after %s: want a retryable error such as %q, got %v", way.name, store.ErrTxDone, err)
			}
		}
		s.CompareAll()
	}
}

// endTransaction writes in a transaction, and calls end as the last step of its body. end can panic with model.ErrBody.
func endTransaction(s *session.Session, id string, end func(cancel func()) error) (ended *session.Handle, committed bool) {
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	defer func() {
		panicked := recover()
		if panicked != nil && panicked != any(model.ErrBody) {
			panic(panicked)
		}
	}()
	cancellable := *s
	cancellable.T = session.WithContext(ctx, s.T)
	err := cancellable.Atomically(func(tx *session.Session) error {
		ended = tx.Store
		for _, req := range tx.Writes(id) {
			s.Model.Name(req)
			tx.Exchange(req)
		}
		return end(cancel)
	})
	if ended == nil {
		s.Fatalf("Atomically did not call its body: %v", err)
	}
	s.Model = cancellable.Model
	return ended, err == nil
}

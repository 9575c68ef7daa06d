package storetest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

// A session sends the requests of a case to the store and to the model, and compares the answers
// with all their fields. With each request it also checks that the store and the caller share no
// memory. Send the requests with send. Everything that the store holds is compared by compareAll,
// which every case calls at least once.
type session struct {
	T
	db     *database
	store  *handle
	has    store.Capabilities
	met    needSet // like has, for each single interface. A transaction has more methods, which need not work
	model  *model
	step   int
	inside bool // store is a transaction that has not yet committed

	last     any // the last result, which later calls must not change
	lastText string
}

func newSession(t T, h Harness) *session {
	t.Helper()
	return newSessionOn(newDatabase(t, h))
}

func newSessionOn(db *database) *session {
	db.t.Helper()
	s := &session{T: db.t, db: db, store: db.handle(), model: newModel(db.clock)}
	s.has = store.CapabilitiesOf(s.store.backend)
	s.has.Observers = s.has.Observers && s.has.Events // without events, an observer can save no progress
	s.met = s.store.met
	return s
}

// canTest reports whether the backend has the interfaces for a part of the case. If not, the summary says so.
func (s *session) canTest(needs ...Need) bool {
	s.Helper()
	missing := s.met.missing(needs)
	for _, need := range missing {
		s.db.h.omit(s, need)
	}
	return len(missing) == 0
}

// apart returns a session on the same database with a model of its own. It must use other names. So
// several goroutines can have a session each.
func (s *session) apart(hd *handle) *session {
	return &session{T: s.T, db: s.db, store: hd, has: s.has, met: s.met, model: newModel(s.db.clock)}
}

// failf ends the case with a failure that names the current step.
func (s *session) failf(req any, format string, args ...any) {
	s.Helper()
	s.Fatalf("step %d, %s: %s", s.step, describe(req), fmt.Sprintf(format, args...))
}

// send sends a request, which must have the outcome want. The model computes the whole answer.
func (s *session) send(want string, req any) answer {
	s.Helper()
	got := s.exchange(req)
	if outcome := got.outcome(); outcome != want {
		s.failf(req, "bug in storetest: the case expects %s, the contract asks for %s", want, outcome)
	}
	return got
}

// exchange sends a request to the model and to the store, and compares the answers.
func (s *session) exchange(req any) answer {
	s.Helper()
	s.step++
	want := s.model.ask(clone(req))
	sent := clone(req)
	got := ask(s.Context(), s.store, sent)
	if !sameText(sent, req) {
		s.failf(req, "the store modified the caller's request: %s", describe(sent))
	}
	if text(s.last) != s.lastText {
		s.failf(req, "the call changed a result that was returned before:\n%s", diffLines(s.lastText, text(s.last)))
	}
	if s.inside && got.settles && got.err == nil {
		if got.settlement.Settled() {
			s.failf(req, "a result inside a transaction must not be settled before the commit: %s", got)
		}
		got.settlement = nil
	}
	spill(got.value) // if slices share an array, this changes the result
	if diff := got.differs(want); diff != "" {
		s.failf(req, "%s", diff)
	}
	scribble(sent) // the store must not have kept it
	scribble(s.last)
	s.last, s.lastText = got.value, text(got.value)
	return answer{value: clone(got.value), err: got.err, inner: got.inner}
}

// compareAll compares everything that the store holds under the names that requests have used.
func (s *session) compareAll() {
	s.Helper()
	for _, req := range s.model.readsFor(s.met) {
		s.exchange(req)
	}
}

// reopen closes all handles, continues with a new one as another process would, and compares
// everything.
func (s *session) reopen() {
	s.Helper()
	if err := s.db.close(); err != nil {
		s.Errorf("close: %v", err)
	}
	s.store = s.db.handle()
	s.compareAll()
}

// atomically calls body with a session inside of a transaction. The body may run again. If the
// transaction fails, the model stays unchanged.
func (s *session) atomically(body func(tx *session) error) error {
	s.Helper()
	var after *model
	err := s.store.backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, b store.Backend) error {
		after = s.model.clone()
		return body(&session{T: withContext(ctx, s.T), db: s.db, store: handleOf(b), has: s.has, met: s.met, model: after, step: s.step, inside: true})
	})
	if err == nil {
		s.model = after
	}
	return err
}

// withContext returns a T with another context.
func withContext(ctx context.Context, t T) T { return tWithContext{t, ctx} }

type tWithContext struct {
	T
	ctx context.Context
}

func (c tWithContext) Context() context.Context { return c.ctx }

// untilAnswered repeats a request until the store answers it without a retryable error. A server may
// hold the locks of a lost client for a while.
func (s *session) untilAnswered(req any) answer {
	const patience, pause = 150 * time.Second, 5 * time.Millisecond
	for end := time.Now().Add(patience); ; time.Sleep(pause) {
		a := ask(s.Context(), s.store, clone(req))
		if !a.isTransient() || errors.Is(a.err, countersign.ErrUnknownOutcome) || s.Context().Err() != nil || time.Now().After(end) {
			return a
		}
	}
}

// settle finds out what became of a request that was interrupted: its context has ended, the network
// has failed, or the server was killed. got is the answer. settle sends the request again, and from
// the second answer it learns whether the first request was carried out. It fails unless got has
// said so.
func (s *session) settle(req any, got answer) {
	s.Helper()
	s.step++
	next := s.model.clone()
	wantFirst := next.ask(clone(req))
	afterNext := next.clone()
	wantAgain := afterNext.ask(clone(req))

	now := s.untilAnswered(req)
	first, again := now.differs(wantFirst) == "", now.differs(wantAgain) == ""
	written := again && !errors.Is(got.err, countersign.ErrRetryable)
	switch {
	case !first && !again:
		s.failf(req, "the answer was %s; after repeating the request: %s", got, now.differs(wantAgain))
	case got.err == nil && !again:
		s.failf(req, "the call returned success, but its changes are not in the store")
	case got.err == nil && got.differs(wantFirst) != "":
		s.failf(req, "%s", got.differs(wantFirst))
	case got.err == nil:
	case checkKind(got.err) != nil:
		s.failf(req, "%v", checkKind(got.err))
	case errors.Is(got.err, countersign.ErrUnknownOutcome):
		if diff := s.model.unknownDiffers(req, got.err); diff != "" {
			s.failf(req, "%s", diff)
		}
	case !errors.Is(got.err, countersign.ErrRetryable):
		s.failf(req, "an interrupted request must succeed, or return ErrRetryable or ErrUnknownOutcome, got %v", got.err)
	case !first:
		s.failf(req, "the call returned a retryable error (%v), which means that nothing was written, but its changes are in the store", got.err)
	}
	if s.model = next; written {
		s.model = afterNext
	}
}

package durable_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A tally has a machine that adds numbers. It counts the calls of the machine's
// functions, and calls the hooks of a test first.
type tally struct {
	applies, decides atomic.Int64
	onApply          func(sum *int)
	onDecide         func(sum, add int) error
}

var errNegative = errors.New("the sum would be negative")

func number(n int) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(strconv.Itoa(n))}
}

// machine returns a machine whose events are numbers. In an event history, the state is
// their sum. In snapshot mode, it is the last one. Each command requests one effect.
func (t *tally) machine(mode durable.Mode) durable.Machine[*int, int, int] {
	return durable.Machine[*int, int, int]{
		Version: 1,
		Mode:    mode,
		Initial: func() *int { return new(int) },
		Apply: func(sum *int, n int) *int {
			t.applies.Add(1)
			if t.onApply != nil {
				t.onApply(sum)
			}
			*sum += n // in place, as Apply may
			return sum
		},
		Decide: func(sum *int, add int) (durable.Decision[int], error) {
			t.decides.Add(1)
			if t.onDecide != nil {
				if err := t.onDecide(*sum, add); err != nil {
					return durable.Decision[int]{}, err
				}
			}
			after := *sum + add
			if after < 0 {
				return durable.Decision[int]{}, errNegative
			}
			event := add
			if mode == durable.Snapshot {
				event = after
			}
			return durable.Decision[int]{
				Events:  []int{event},
				Effects: []durable.EffectRequest{{ID: fmt.Sprint("show-", after), Payload: after}},
			}, nil
		},
	}
}

// A tap wraps a store, so that a test can count its calls, replace them or make them fail.
type tap struct {
	durable.Store
	onCreate  func(ctx context.Context, req durable.CreateOwner) (durable.Head, error)
	onLoad    func(img durable.Image, err error) (durable.Image, error)
	onCommit  func(ctx context.Context, c durable.Commit) (durable.Committed, error)
	onAdvance func(ctx context.Context, req durable.AdvanceFence) (durable.Head, error)
	onHistory func(req durable.ReadHistory)

	loads, pages, commits atomic.Int64
	records               atomic.Int64 // of history, and snapshots
}

func (s *tap) CreateOwner(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
	if s.onCreate != nil {
		return s.onCreate(ctx, req)
	}
	return s.Store.CreateOwner(ctx, req)
}

func (s *tap) LoadOwner(ctx context.Context, req durable.LoadOwner) (durable.Image, error) {
	s.loads.Add(1)
	img, err := s.Store.LoadOwner(ctx, req)
	s.records.Add(int64(len(img.History)))
	if img.Snapshot != nil {
		s.records.Add(1)
	}
	if s.onLoad != nil {
		return s.onLoad(img, err)
	}
	return img, err
}

func (s *tap) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	s.pages.Add(1)
	if s.onHistory != nil {
		s.onHistory(req)
	}
	page, err := s.Store.ReadHistory(ctx, req)
	s.records.Add(int64(len(page)))
	return page, err
}

func (s *tap) CommitOwner(ctx context.Context, c durable.Commit) (durable.Committed, error) {
	s.commits.Add(1)
	if s.onCommit != nil {
		return s.onCommit(ctx, c)
	}
	return s.Store.CommitOwner(ctx, c)
}

func (s *tap) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	if s.onAdvance != nil {
		return s.onAdvance(ctx, req)
	}
	return s.Store.AdvanceFence(ctx, req)
}

// tallyHost is a host of a tally over a tapped store, with the authority over
// the owner "o".
type tallyHost struct {
	*durable.Host[*int, int, int]
	tally  *tally
	tap    *tap
	medium *memory.Medium
	auth   durable.Grant
}

func newTallyHost(t testing.TB, mode durable.Mode, opts *durable.HostOptions) *tallyHost {
	t.Helper()
	medium := memory.NewMedium()
	h := &tallyHost{tally: &tally{}, tap: &tap{Store: opened(medium)}, medium: medium}
	h.Host = durable.NewHost(h.tap, h.tally.machine(mode), opts)
	auth, err := h.Acquire(t.Context(), "o")
	if err != nil {
		t.Fatal(err)
	}
	h.auth = auth
	return h
}

func delivery(id string) durable.Inbox { return durable.Inbox{ID: id, Fingerprint: []byte("f")} }

// must handles a message and fails the test on an error.
func (h *tallyHost) must(t testing.TB, id string, add int) durable.Committed {
	t.Helper()
	res, err := h.Handle(t.Context(), h.auth, delivery(id), add)
	if err != nil {
		t.Fatalf("handle %s: %v", id, err)
	}
	return res
}

// rival commits directly to the store, at the owner's position and with its fence.
func (h *tallyHost) rival(t testing.TB, id string, events ...durable.Payload) {
	t.Helper()
	img := h.image(t)
	_, err := opened(h.medium).CommitOwner(context.Background(), durable.Commit{
		Owner: "o", ExpectedPosition: img.Position, Fence: img.Fence, Inbox: delivery(id), State: durable.Append(events...),
	})
	if err != nil {
		t.Errorf("rival %s: %v", id, err)
	}
}

// image is the owner as it is stored, and valid.
func (h *tallyHost) image(t testing.TB) durable.Image {
	t.Helper()
	img, err := durable.Recover(context.Background(), opened(h.medium), "o")
	if err != nil {
		t.Errorf("recover: %v", err)
	}
	return img
}

// sum is what the owner's events add up to.
func (h *tallyHost) sum(t testing.TB) int {
	t.Helper()
	sum := 0
	for _, r := range h.image(t).History {
		n, _ := strconv.Atoi(string(r.Payload.Bytes))
		sum += n
	}
	return sum
}

func mustBe[E error](t testing.TB, err error, kind error) E {
	t.Helper()
	e, ok := errors.AsType[E](err)
	if !ok || !errors.Is(err, kind) {
		t.Fatalf("got error %v, want a %T of kind %q", err, e, kind)
	}
	return e
}

func TestHandleCommitsInBothModes(t *testing.T) {
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		t.Run(string(mode), func(t *testing.T) {
			h := newTallyHost(t, mode, nil)
			for i, add := range []int{3, 4, -2} {
				res := h.must(t, fmt.Sprint("m", i), add)
				if want := uint64(i + 1); res.Through != want || res.Duplicate || !res.AckSafe() {
					t.Fatalf("got %+v, want position %d", res, want)
				}
			}
			img := h.image(t)
			if len(img.Inbox) != 3 || len(img.Outbox) != 3 || img.Outbox[1].ID != "show-5" {
				t.Fatalf("inbox %v, outbox %v", img.Inbox, img.Outbox)
			}
			if mode == durable.Snapshot && string(img.Snapshot.Payload.Bytes) != "5" {
				t.Fatalf("snapshot %s", img.Snapshot.Payload.Bytes)
			}
			if mode == durable.EventHistory && h.sum(t) != 5 {
				t.Fatalf("sum %d", h.sum(t))
			}
			// Another process goes on from there.
			again := durable.NewHost(opened(h.medium), h.tally.machine(mode), nil)
			if _, err := again.Handle(t.Context(), h.auth, delivery("m3"), -6); !errors.Is(err, errNegative) {
				t.Fatalf("got %v", err)
			}
		})
	}
}

func TestDecisionCarriesEffectsAndReceipts(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 1)
	m := h.tally.machine(durable.EventHistory)
	m.Decide = func(_ *int, add int) (durable.Decision[int], error) {
		return durable.Decision[int]{
			Events: []int{add, add},
			Effects: []durable.EffectRequest{
				{ID: "a", Payload: json.RawMessage(`{"raw":1}`), Version: 3},
				{ID: "b", Payload: durable.Payload{SchemaVersion: 4, CodecVersion: 5, Bytes: []byte("as it is")}},
				{ID: "c"},
			},
			Receipts: []durable.EffectResult{
				{EffectID: "show-1", Outcome: durable.Applied, Payload: 9},
				{ID: "r", EffectID: "a", Outcome: durable.Rejected, Version: 2},
			},
		}, nil
	}
	res, err := durable.NewHost(h.tap, m, nil).Handle(t.Context(), h.auth, delivery("m2"), 2)
	if err != nil || res.Through != 3 {
		t.Fatalf("got %+v, %v", res, err)
	}
	img := h.image(t)
	assert.Equal(t, []durable.Effect{
		{ID: "a", AcceptedAt: 3, Payload: durable.Payload{SchemaVersion: 3, CodecVersion: 1, Bytes: []byte(`{"raw":1}`)}},
		{ID: "b", AcceptedAt: 3, Payload: durable.Payload{SchemaVersion: 4, CodecVersion: 5, Bytes: []byte("as it is")}},
		{ID: "c", AcceptedAt: 3, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte{}}},
	}, img.Outbox[:3])
	assert.Equal(t, []durable.Receipt{
		{ID: "r", EffectID: "a", Outcome: durable.Rejected, RecordedAt: 3, Fence: 1, Payload: durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: []byte{}}},
		{ID: "show-1", EffectID: "show-1", Outcome: durable.Applied, RecordedAt: 3, Fence: 1, Payload: number(9)},
	}, img.Receipts)
}

func TestRedeliveryIsAnsweredBeforeFenceVersionsAndState(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 3)
	h.must(t, "m2", -3) // m1 again would now be decided, m2 refused
	old := h.auth
	if _, err := h.Acquire(t.Context(), "o"); err != nil {
		t.Fatal(err)
	}
	h.rival(t, "m3", durable.Payload{SchemaVersion: 2, CodecVersion: 1})
	before := h.image(t)

	fresh := durable.NewHost(h.tap, h.tally.machine(durable.Snapshot), nil) // also in the wrong mode
	applies, decides := h.tally.applies.Load(), h.tally.decides.Load()
	for name, host := range map[string]*durable.Host[*int, int, int]{"same": h.Host, "fresh": fresh} {
		for id, through := range map[string]uint64{"m1": 1, "m2": 2} {
			res, err := host.Handle(t.Context(), old, delivery(id), -100)
			if err != nil || !res.Duplicate || res.Through != through || !res.AckSafe() {
				t.Fatalf("%s host, %s: got %+v, %v", name, id, res, err)
			}
		}
		_, err := host.Handle(t.Context(), old, durable.Inbox{ID: "m1", Fingerprint: []byte("other")}, 3)
		if e := mustBe[*durable.IdentityConflictError](t, err, countersign.ErrRefused); e.Kind != durable.InboxIdentity || e.ID != "m1" {
			t.Fatalf("got %+v", e)
		}
	}
	if h.tally.applies.Load() != applies || h.tally.decides.Load() != decides {
		t.Fatal("the machine was asked")
	}
	if !reflect.DeepEqual(before, h.image(t)) {
		t.Fatal("a redelivery changed the owner")
	}
}

func TestRedeliveryOnADurableStoreIsOneRead(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 3)
	h.tap.loads.Store(0)
	h.tap.commits.Store(0)
	h.must(t, "m1", 3)
	if h.tap.loads.Load() != 1 || h.tap.commits.Load() != 0 {
		t.Fatalf("%d loads, %d commits", h.tap.loads.Load(), h.tap.commits.Load())
	}
}

// The same id with other content, while the first is still being decided.
func TestOtherContentInFlightIsAConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTallyHost(t, durable.EventHistory, nil)
		deciding, decide := make(chan struct{}), make(chan struct{})
		h.tally.onDecide = func(int, int) error {
			close(deciding) // a second time would panic
			<-decide
			return nil
		}
		var wg sync.WaitGroup
		wg.Go(func() { h.must(t, "m1", 1) })
		<-deciding
		for range 8 {
			wg.Go(func() {
				_, err := h.Handle(t.Context(), h.auth, durable.Inbox{ID: "m1", Fingerprint: []byte("other")}, 1)
				if !is[*durable.IdentityConflictError](err) {
					t.Errorf("got %v", err)
				}
			})
		}
		synctest.Wait()
		close(decide)
		wg.Wait()
	})
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func TestRefusalWritesNothing(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 1)
	before := h.image(t)
	_, err := h.Handle(t.Context(), h.auth, delivery("m2"), -2)
	e := mustBe[*durable.RefusalError](t, err, countersign.ErrRefused)
	if e.Owner != "o" || e.InboxID != "m2" || !errors.Is(err, errNegative) {
		t.Fatalf("got %+v", e)
	}
	if !reflect.DeepEqual(before, h.image(t)) {
		t.Fatal("a refusal changed the owner")
	}
	h.must(t, "m2", 2) // the inbox id is not completed
	if h.sum(t) != 3 {
		t.Fatalf("sum %d", h.sum(t))
	}
}

func TestRefusalThatLooksLikeAStoresErrorIsNotRepeated(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	for _, lookalike := range []error{
		&durable.PositionConflictError{Owner: "o"},
		&durable.UnknownOutcomeError{Op: "commit", Owner: "o", Err: errors.New("x")},
		(*lookalikeError)(nil),
	} {
		h.tally.onDecide = func(int, int) error { return lookalike }
		h.tally.decides.Store(0)
		_, err := h.Handle(t.Context(), h.auth, delivery("m1"), 1)
		mustBe[*durable.RefusalError](t, err, countersign.ErrRefused)
		if n := h.tally.decides.Load(); n != 1 || err.Error() == "" {
			t.Fatalf("%v: decided %d times", err, n)
		}
	}
}

// A nil *lookalikeError in an error interface is not nil, but its Error method panics.
type lookalikeError struct{ text string }

func (e *lookalikeError) Error() string { return e.text }

func TestNotYetWritesNothingAndIsNoRefusal(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 1)
	before := h.image(t)
	cause := fmt.Errorf("no order: %w", &durable.RefusalError{Err: errNegative}) // whatever it wraps
	for _, early := range []error{durable.NotYet(cause), fmt.Errorf("wrapped: %w", durable.NotYet(cause))} {
		h.tally.onDecide = func(int, int) error { return early }
		res, err := h.Handle(t.Context(), h.auth, delivery("m2"), 2)
		e := mustBe[*durable.NotYetError](t, err, countersign.ErrRetryable)
		assert.Equal(t, []string{"o", "m2"}, []string{e.Owner, e.InboxID})
		assert.ErrorIs(t, err, cause)
		assert.False(t, durable.RefusesDelivery(err))
		assert.False(t, res.AckSafe())
		assert.Equal(t, before, h.image(t))
	}
	h.tally.onDecide = nil
	h.must(t, "m2", 2)
	assert.NoError(t, durable.NotYet(nil))
}

func TestDecisionsTheContractRefuses(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m0", 1)
	before := h.image(t)
	type decision = durable.Decision[any]
	one := []any{"1"}
	for name, d := range map[string]decision{
		"no event":          {Effects: []durable.EffectRequest{{ID: "e"}}},
		"too many events":   {Events: make([]any, durable.MaxCommitItems+1)},
		"too large":         {Events: []any{strings.Repeat("x", durable.MaxPayloadBytes)}},
		"no JSON":           {Events: []any{1, func() {}}},
		"effect, no JSON":   {Events: one, Effects: []durable.EffectRequest{{ID: "e", Payload: func() {}}}},
		"effect's id":       {Events: one, Effects: []durable.EffectRequest{{ID: "\x00"}}},
		"effect's version":  {Events: one, Effects: []durable.EffectRequest{{ID: "e", Version: 1 << 31}}},
		"payload's version": {Events: one, Effects: []durable.EffectRequest{{ID: "e", Payload: durable.Payload{}}}},
		"receipt, no JSON":  {Events: one, Receipts: []durable.EffectResult{{EffectID: "show-1", Outcome: durable.Applied, Payload: func() {}}}},
		"receipt's version": {Events: one, Receipts: []durable.EffectResult{{EffectID: "show-1", Outcome: durable.Applied, Version: 1 << 31}}},
		"no outcome":        {Events: one, Receipts: []durable.EffectResult{{EffectID: "show-1"}}},
	} {
		t.Run(name, func(t *testing.T) {
			m := durable.Machine[int, int, any]{
				Version: 1,
				Apply:   func(int, any) int { return 0 },
				Decide:  func(int, int) (decision, error) { return d, nil },
			}
			_, err := durable.NewHost(h.tap, m, nil).Handle(t.Context(), h.auth, delivery("m1"), 1)
			assert.ErrorIs(t, err, countersign.ErrMalformed)
			assert.False(t, durable.RefusesDelivery(err))
			assert.Equal(t, before, h.image(t))
		})
	}
}

// A countedPayload counts how often it is encoded.
type countedPayload struct {
	bytes int
	count *int
}

func (p countedPayload) MarshalJSON() ([]byte, error) {
	*p.count++
	return []byte(`"` + strings.Repeat("x", p.bytes) + `"`), nil
}

func TestOversizedDecisionIsNotEncodedWhole(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	type decision = durable.Decision[any]
	var encoded int
	large := countedPayload{bytes: durable.MaxCommitBytes / 4, count: &encoded}
	small := countedPayload{count: &encoded}
	one := []any{"1"}
	effects := func(p any, n int) []durable.EffectRequest {
		return slices.Repeat([]durable.EffectRequest{{Payload: p}}, n)
	}
	for name, c := range map[string]struct {
		decision    decision
		unit        string
		wantEncoded int
	}{
		"events":   {decision{Events: slices.Repeat([]any{large}, 50)}, "bytes", 4},
		"effects":  {decision{Events: one, Effects: effects(large, 50)}, "bytes", 4},
		"receipts": {decision{Events: one, Receipts: slices.Repeat([]durable.EffectResult{{Payload: large}}, 50)}, "bytes", 4},
		"items":    {decision{Events: one, Effects: effects(small, durable.MaxCommitItems)}, "items", 0},
	} {
		m := durable.Machine[int, int, any]{
			Version: 1,
			Codecs:  []durable.Codec{{Version: 1, Encode: json.Marshal, Decode: func([]byte, any) error { return nil }}},
			Apply:   func(int, any) int { return 0 },
			Decide:  func(int, int) (decision, error) { return c.decision, nil },
		}
		encoded = 0
		_, err := durable.NewHost(h.tap, m, nil).Handle(t.Context(), h.auth, delivery("m1"), 1)
		var limit *countersign.LimitError
		require.ErrorAs(t, err, &limit, name)
		assert.Equal(t, c.unit, limit.Unit, name)
		assert.Equal(t, c.wantEncoded, encoded, name)
	}
}

func TestPositionConflictIsDecidedAgainOnFreshState(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 5)
	var sums []int
	h.tally.onDecide = func(sum, _ int) error {
		sums = append(sums, sum)
		return nil
	}
	rivals := 0
	h.tap.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		if rivals++; rivals <= 2 {
			h.rival(t, fmt.Sprint("rival", rivals), number(10))
		}
		return h.tap.Store.CommitOwner(ctx, c)
	}
	if res := h.must(t, "m2", 1); res.Through != 4 {
		t.Fatalf("got %+v", res)
	}
	if !reflect.DeepEqual(sums, []int{5, 15, 25}) || h.sum(t) != 26 {
		t.Fatalf("decided on %v, sum %d", sums, h.sum(t))
	}
	if effect := h.image(t).Outbox[0]; effect.ID != "show-26" || len(h.image(t).Outbox) != 2 {
		t.Fatalf("outbox %v", h.image(t).Outbox)
	}
}

func TestPositionConflictsAreBounded(t *testing.T) {
	for attempts, want := range map[int]int64{0: 8, 1: 1, 3: 3} {
		h := newTallyHost(t, durable.EventHistory, &durable.HostOptions{Attempts: attempts})
		n := 0
		h.tap.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
			n++
			h.rival(t, fmt.Sprint("rival", n), number(1))
			return h.tap.Store.CommitOwner(ctx, c)
		}
		_, err := h.Handle(t.Context(), h.auth, delivery("m1"), 1)
		mustBe[*durable.PositionConflictError](t, err, countersign.ErrConflict)
		if h.tally.decides.Load() != want {
			t.Fatalf("%d attempts: decided %d times", attempts, h.tally.decides.Load())
		}
	}
}

// lost returns the error of a request whose answer was lost.
func lost(op string) error {
	return &durable.UnknownOutcomeError{Op: op, Owner: "o", Err: errors.New("connection lost")}
}

func TestUnknownOutcomeIsRepeatedAsItIs(t *testing.T) {
	for name, carriedOut := range map[string]bool{"before the commit": false, "after the commit": true} {
		t.Run(name, func(t *testing.T) {
			h := newTallyHost(t, durable.EventHistory, nil)
			var sent []durable.Commit
			h.tap.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
				sent = append(sent, c)
				if len(sent) > 2 {
					return h.tap.Store.CommitOwner(ctx, c)
				}
				if carriedOut {
					_, _ = h.tap.Store.CommitOwner(ctx, c)
				}
				return durable.Committed{}, lost("commit")
			}
			res := h.must(t, "m1", 1)
			if res.Through != 1 || res.Duplicate != carriedOut || !res.AckSafe() {
				t.Fatalf("got %+v", res)
			}
			if len(sent) != 3 || !reflect.DeepEqual(sent[0], sent[1]) || !reflect.DeepEqual(sent[0], sent[2]) {
				t.Fatalf("sent %+v", sent)
			}
			if img := h.image(t); h.tally.decides.Load() != 1 || len(img.Outbox) != 1 || len(img.History) != 1 {
				t.Fatalf("decided %d times: %+v", h.tally.decides.Load(), img)
			}
		})
	}
}

func TestUnknownOutcomeEndsUnknown(t *testing.T) {
	busy := fmt.Errorf("busy: %w", countersign.ErrRetryable)
	for name, c := range map[string]struct {
		repeats int
		then    error // of the repeats
		cancel  bool
		sent    int
	}{
		"bounded by default":                {0, lost("commit"), false, 4},
		"bounded by the option":             {1, lost("commit"), false, 2},
		"the context ended":                 {0, lost("commit"), true, 1},
		"a busy store says nothing of it":   {0, busy, false, 4},
		"a closed store is not asked again": {0, countersign.ErrClosed, false, 2},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTallyHost(t, durable.EventHistory, &durable.HostOptions{Repeats: c.repeats})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			sent := 0
			h.tap.onCommit = func(context.Context, durable.Commit) (durable.Committed, error) {
				if sent++; sent > 1 {
					return durable.Committed{}, c.then
				}
				if c.cancel {
					cancel()
				}
				return durable.Committed{}, lost("commit")
			}
			res, err := h.Handle(ctx, h.auth, delivery("m1"), 1)
			mustBe[*durable.UnknownOutcomeError](t, err, countersign.ErrUnknownOutcome)
			if errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrRefused) || res.AckSafe() {
				t.Fatalf("got %+v, %v", res, err)
			}
			if sent != c.sent {
				t.Fatalf("sent %d times", sent)
			}
			h.tap.onCommit = nil
			h.must(t, "m1", 1)
		})
	}
}

// If the repeated commit is a conflict, the first one was not committed.
func TestUnknownOutcomeThenConflictIsDecidedAgain(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	sent := 0
	h.tap.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		if sent++; sent == 1 {
			h.rival(t, "rival", number(7))
			return durable.Committed{}, lost("commit")
		}
		return h.tap.Store.CommitOwner(ctx, c)
	}
	if res := h.must(t, "m1", 1); res.Through != 2 || res.Duplicate || sent != 3 || h.sum(t) != 8 {
		t.Fatalf("got %+v, sent %d, sum %d", res, sent, h.sum(t))
	}
}

func TestRetryableErrorsGoToTheCaller(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	busy := fmt.Errorf("busy: %w", countersign.ErrRetryable)
	h.tap.onCommit = func(context.Context, durable.Commit) (durable.Committed, error) {
		return durable.Committed{Through: 1}, busy
	}
	res, err := h.Handle(t.Context(), h.auth, delivery("m1"), 1)
	if !errors.Is(err, busy) || res.AckSafe() || h.tap.commits.Load() != 1 {
		t.Fatalf("got %+v, %v after %d commits", res, err, h.tap.commits.Load())
	}
}

func TestStaleFenceStops(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 1)
	decides, commits := h.tally.decides.Load(), h.tap.commits.Load()
	for _, fence := range []uint64{0, 2} {
		_, err := h.Handle(t.Context(), durable.Grant{Owner: "o", Fence: fence}, delivery("m2"), 1)
		e := mustBe[*durable.StaleFenceError](t, err, countersign.ErrRefused)
		if e.Fence != fence || e.Current != 1 {
			t.Fatalf("got %+v", e)
		}
	}
	if h.tally.decides.Load() != decides || h.tap.commits.Load() != commits {
		t.Fatal("it was decided or committed")
	}
	// The hand-off comes between the read and the commit.
	h.tap.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		if _, err := h.tap.Store.AdvanceFence(ctx, durable.AdvanceFence{Owner: "o", Fence: 5}); err != nil {
			t.Error(err)
		}
		return h.tap.Store.CommitOwner(ctx, c)
	}
	_, err := h.Handle(t.Context(), h.auth, delivery("m2"), 1)
	mustBe[*durable.StaleFenceError](t, err, countersign.ErrRefused)
	if h.tally.decides.Load() != decides+1 || h.tap.commits.Load() != commits+1 {
		t.Fatal("it was tried again")
	}
}

func TestHandleChecksItsInputBeforeTheStore(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	for name, call := range map[string]func() error{
		"owner": func() error {
			_, err := h.Handle(t.Context(), durable.Grant{Fence: 1}, delivery("m1"), 1)
			return err
		},
		"fence": func() error {
			_, err := h.Handle(t.Context(), durable.Grant{Owner: "o", Fence: 1 << 63}, delivery("m1"), 1)
			return err
		},
		"inbox": func() error {
			_, err := h.Handle(t.Context(), h.auth, delivery("a\x00"), 1)
			return err
		},
		"context": func() error {
			_, err := h.Handle(nil, h.auth, delivery("m1"), 1) //nolint:staticcheck // what is tested
			return err
		},
		"context of Acquire": func() error {
			_, err := h.Acquire(nil, "o") //nolint:staticcheck // what is tested
			return err
		},
	} {
		if err := call(); !is[*countersign.MalformedError](err) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if h.tally.decides.Load() != 0 {
		t.Error("it was decided")
	}
	_, err := h.Handle(t.Context(), durable.Grant{Owner: "nobody", Fence: 1}, delivery("m1"), 1)
	mustBe[*durable.UnknownOwnerError](t, err, countersign.ErrRefused)
}

func TestWrongHostIsAnErrorOfEveryCall(t *testing.T) {
	good := (&tally{}).machine(durable.EventHistory)
	type machine = durable.Machine[*int, int, int]
	wrong := func(change func(*machine)) *durable.Host[*int, int, int] {
		m := good
		change(&m)
		return durable.NewHost(opened(memory.NewMedium()), m, nil)
	}
	for name, h := range map[string]*durable.Host[*int, int, int]{
		"nil host":       nil,
		"zero host":      {},
		"nil store":      durable.NewHost(nil, good, nil),
		"zero machine":   durable.NewHost(opened(memory.NewMedium()), machine{}, nil),
		"mode":           wrong(func(m *machine) { m.Mode = "both" }),
		"no version":     wrong(func(m *machine) { m.Version = 0 }),
		"large version":  wrong(func(m *machine) { m.Version = 1 << 31 }),
		"upcast from 0":  wrong(func(m *machine) { m.Upcast = durable.Upcast[int]{0: nil} }),
		"own upcast":     wrong(func(m *machine) { m.Upcast = durable.Upcast[int]{1: nil} }),
		"empty codec":    wrong(func(m *machine) { m.Codecs = []durable.Codec{{}} }),
		"codec's encode": wrong(func(m *machine) { m.Codecs = []durable.Codec{{Version: 1, Decode: json.Unmarshal}} }),
		"codec's decode": wrong(func(m *machine) { m.Codecs = []durable.Codec{{Version: 1, Encode: json.Marshal}} }),
		"codec twice":    wrong(func(m *machine) { m.Codecs = []durable.Codec{jsonCodec(1), jsonCodec(1)} }),
		"no apply":       wrong(func(m *machine) { m.Apply = nil }),
		"other snapshot": wrong(func(m *machine) { m.Mode, m.Apply = durable.Snapshot, nil }),
		"no decide":      wrong(func(m *machine) { m.Decide = nil }),
		"attempts":       durable.NewHost(opened(memory.NewMedium()), good, &durable.HostOptions{Attempts: -1}),
		"repeats":        durable.NewHost(opened(memory.NewMedium()), good, &durable.HostOptions{Repeats: -1}),
		"cached owners":  durable.NewHost(opened(memory.NewMedium()), good, &durable.HostOptions{CachedOwners: -1}),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := h.Acquire(t.Context(), "o")
			mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed)
			_, err = h.Handle(t.Context(), durable.Grant{Owner: "o", Fence: 1}, delivery("m1"), 1)
			mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed)
		})
	}
}

func TestMachineOfAnotherModeIsRefused(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	h.must(t, "m1", 1)
	applies := h.tally.applies.Load()
	other := durable.NewHost(h.tap, h.tally.machine(durable.Snapshot), nil)
	_, err := other.Handle(t.Context(), h.auth, delivery("m2"), 1)
	if e := mustBe[*durable.StateModeMismatchError](t, err, countersign.ErrRefused); e.Mode != durable.EventHistory || h.tally.applies.Load() != applies {
		t.Fatalf("got %+v", e)
	}
}

func TestPanicOfTheMachineLeavesTheHostUsable(t *testing.T) {
	panicking := func(t *testing.T, h *tallyHost) (value any) {
		defer func() { value = recover() }()
		_, _ = h.Handle(t.Context(), h.auth, delivery("bad"), 1)
		return "it returned"
	}
	t.Run("decide", func(t *testing.T) {
		h := newTallyHost(t, durable.EventHistory, nil)
		h.must(t, "m1", 1)
		h.tally.onDecide = func(int, int) error { panic("decide") }
		if value := panicking(t, h); value != "decide" {
			t.Fatalf("recovered %v", value)
		}
		h.tally.onDecide = nil
		h.must(t, "m2", 1)
		if h.sum(t) != 2 {
			t.Fatalf("sum %d", h.sum(t))
		}
	})
	t.Run("apply", func(t *testing.T) {
		h := newTallyHost(t, durable.EventHistory, nil)
		h.must(t, "m1", 1)
		h.tally.onApply = func(sum *int) {
			*sum = -1000
			panic("apply")
		}
		if value := panicking(t, h); value != "apply" {
			t.Fatalf("recovered %v", value)
		}
		h.tally.onApply = nil
		h.must(t, "m2", 1) // refused, had the state been kept
	})
	t.Run("goexit", func(t *testing.T) {
		h := newTallyHost(t, durable.EventHistory, nil)
		h.tally.onDecide = func(int, int) error { runtime.Goexit(); return nil }
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = h.Handle(t.Context(), h.auth, delivery("bad"), 1) })
		wg.Wait()
		h.tally.onDecide = nil
		h.must(t, "m1", 1)
	})
}

func TestWaitingForTheOwnersTurnEndsWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTallyHost(t, durable.EventHistory, nil)
		other, err := h.Acquire(t.Context(), "other")
		if err != nil {
			t.Fatal(err)
		}
		decide := make(chan struct{})
		h.tally.onDecide = func(_, add int) error {
			if add == 1 {
				<-decide
			}
			return nil
		}
		var wg sync.WaitGroup
		wg.Go(func() { h.must(t, "m1", 1) })
		synctest.Wait() // m1 is being decided

		mine := errors.New("mine")
		ctx, cancel := context.WithCancelCause(t.Context())
		wg.Go(func() {
			_, err := h.Handle(ctx, h.auth, delivery("m2"), 2)
			e := mustBe[*durable.TurnError](t, err, countersign.ErrRetryable)
			if e.Owner != "o" || !errors.Is(err, context.Canceled) || !errors.Is(err, mine) || !strings.Contains(err.Error(), "mine") {
				t.Errorf("got %v", err)
			}
		})
		synctest.Wait() // m2 waits for m1
		if _, err := h.Handle(t.Context(), other, delivery("m1"), 2); err != nil {
			t.Fatalf("another owner waited too: %v", err)
		}
		loads := h.tap.loads.Load()
		cancel(mine)
		synctest.Wait()
		_, err = h.Handle(ctx, h.auth, delivery("m2"), 2) // has ended before
		mustBe[*durable.TurnError](t, err, countersign.ErrRetryable)
		if h.tap.loads.Load() != loads {
			t.Error("the store was asked")
		}
		close(decide)
		wg.Wait()
		h.must(t, "m2", 2)
	})
}

func TestConcurrentDeliveriesAreCommittedOnceEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const goroutines, inputs = 8, 25
		h := newTallyHost(t, durable.EventHistory, &durable.HostOptions{Attempts: 1000})
		second := durable.NewHost(opened(h.medium), h.tally.machine(durable.EventHistory), &durable.HostOptions{Attempts: 1000})
		var fresh atomic.Int64
		var wg sync.WaitGroup
		for g := range goroutines {
			host := []*durable.Host[*int, int, int]{h.Host, second}[g%2]
			wg.Go(func() {
				for i := range inputs { // every goroutine delivers every input
					res, err := host.Handle(t.Context(), h.auth, delivery(fmt.Sprint("m", (i+g)%inputs)), 1)
					if err != nil || !res.AckSafe() {
						t.Errorf("got %+v, %v", res, err)
					}
					if !res.Duplicate {
						fresh.Add(1)
					}
				}
			})
		}
		wg.Wait()
		img := h.image(t)
		if fresh.Load() != inputs || len(img.History) != inputs || len(img.Inbox) != inputs || len(img.Outbox) != inputs {
			t.Fatalf("%d fresh, %d events, %d inbox records, %d effects", fresh.Load(), len(img.History), len(img.Inbox), len(img.Outbox))
		}
	})
}

// The cost of one event does not depend on the length of the history before it.
func BenchmarkHandle(b *testing.B) {
	for _, events := range []int{10, 100_000} {
		b.Run(fmt.Sprintf("history=%d", events), func(b *testing.B) {
			h := newTallyHost(b, durable.EventHistory, nil)
			h.plant(b, events)
			h.must(b, "warm", 1)
			b.ReportAllocs()
			n := 0
			for b.Loop() {
				n++
				h.must(b, strconv.Itoa(n), 1)
			}
		})
	}
}

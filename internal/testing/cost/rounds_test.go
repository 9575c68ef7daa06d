package cost_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	subscriptionFlow = flow.Define[int, int]("subscription", flow.Options{})
	usageSignal      = flow.NewSignal[int]("usage")
	billingStatus    = flow.NewStatus[int]()
)

func approvalSignal(round int) flow.Signal[bool] {
	return flow.NewSignal[bool]("approval-" + strconv.Itoa(round))
}

// subscribe makes each kind of step that leaves something behind its round. Its input is the number of the round.
func subscribe(f *flow.Run, round int) (int, error) {
	billingStatus.Set(f, round)
	if _, err := approvalSignal(round).AwaitOnly(f, "approval", 0); err != nil {
		return 0, err
	}
	usage, err := usageSignal.Await(f, "usage", 0)
	if err != nil {
		return 0, err
	}
	do := func(context.Context, string) (int, error) { return usage, nil }
	if _, err := flow.Call(f, "charge", do, nil); err != nil {
		return 0, err
	}
	if _, err := flow.Step(f, "mail", do); err != nil {
		return 0, err
	}
	invoice, err := childFlow.StartChild(f, "invoice", usage, flow.OrderKey(f.ID())) // for the key, the run reads its ancestors
	if err != nil {
		return 0, err
	}
	if _, err := invoice.Wait(f, "invoiced"); err != nil {
		return 0, err
	}
	return subscriptionFlow.Continue(f, round+1)
}

// A biller is a database with a worker for subscriptions.
type biller struct {
	testing.TB
	db     *meteredDB
	store  engine.Store
	worker *occurrence.Worker
}

func newBiller(t testing.TB, db *meteredDB) *biller {
	s := db.newProcess()
	worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
	subscriptionFlow.Handle(worker, subscribe)
	childFlow.Handle(worker, func(_ *flow.Run, input int) (int, error) { return input, nil })
	return &biller{TB: t, db: db, store: s, worker: worker}
}

func (b *biller) work() occurrence.Handled {
	handled, err := b.worker.RunDue(b.Context())
	require.NoError(b, err)
	return handled
}

// storedSize returns what all tables have.
func (b *biller) storedSize() (all size) {
	for _, table := range engine.Tables() {
		for row, err := range engine.Rows(b.Context(), b.store, table) {
			require.NoError(b, err)
			all.rows++
			all.bytes += int64(driver.BytesOf(row...))
		}
	}
	return all
}

// prune makes a whole pass of retention, which keeps finished jobs for so many rounds.
func (b *biller) prune(rounds int) {
	_, err := retention.PruneAll(b.Context(), b.store, retention.Policy{Jobs: time.Duration(rounds) * roundLength}, nil)
	require.NoError(b, err)
}

const roundLength = time.Hour

// A subscription is a flow that waits for the signals of a round.
type subscription struct {
	*biller
	ref   flow.Ref[int]
	round int
}

func (b *biller) start() *subscription {
	ref, err := subscriptionFlow.Start(b.Context(), b.store, 1, nil)
	require.NoError(b, err)
	b.work()
	return &subscription{biller: b, ref: ref, round: 1}
}

func (s *subscription) sendSignals() {
	s.db.clock.Advance(roundLength)
	require.NoError(s, usageSignal.Send(s.Context(), s.store, s.ref, 7))
	require.NoError(s, approvalSignal(s.round).Send(s.Context(), s.store, s.ref, true))
}

// finishRound runs the flow until it waits in its next round.
func (s *subscription) finishRound() {
	handled := s.work()
	require.Empty(s, handled.Failed)
	require.Len(s, handled.Done, 1, "the child")
	s.round++
}

func (s *subscription) playRound() {
	s.sendSignals()
	s.finishRound()
}

func (s *subscription) playUntil(round int) {
	for s.round < round {
		s.playRound()
	}
}

func (s *subscription) requireStatus() {
	round, err := billingStatus.Read(s.Context(), s.store, s.ref)
	require.NoError(s, err)
	require.Equal(s, s.round, round)
}

// costsUntilEnd plays one more round, and cancels the flow. It returns the costs of all that users can do with it.
func (s *subscription) costsUntilEnd() map[string]wholeCost {
	costs := map[string]wholeCost{}
	measure := func(name string, f func()) { costs[name] = s.db.wholeCostOf(f) }
	measure("Send", s.sendSignals)
	measure("round", s.finishRound)
	measure("status", s.requireStatus)
	measure("late Send", func() {
		var tooLate *flow.TooLateError
		require.ErrorAs(s, approvalSignal(s.round-1).Send(s.Context(), s.store, s.ref, true), &tooLate)
	})
	measure("Check", func() {
		held, err := flow.Check(s.Context(), s.worker)
		require.NoError(s, err)
		require.Empty(s, held)
	})
	measure("Cancel", func() { require.NoError(s, s.ref.Cancel(s.Context(), s.store, "moved away")) })
	measure("end", func() { s.work() })
	measure("Result", func() {
		_, _, err := s.ref.Result(s.Context(), s.store)
		require.ErrorIs(s, err, flow.ErrCancelled)
	})
	return costs
}

// postponeRecounts raises the limits of both flows beyond the claims of a test on a server. A claim counts the leases
// once in as many claims as the limit has slots. That takes a query on MongoDB, in any round, early or late.
func (b *biller) postponeRecounts() {
	for _, trigger := range []string{subscriptionFlow.Trigger(), childFlow.Trigger()} {
		allowLeases(b, b.store, countersign.DefaultScope(), trigger)
	}
}

// requireSameCosts compares a flow in its 10th round with one in a later round. Nothing is pruned.
func requireSameCosts(t *testing.T, db *meteredDB, laterRound int) {
	b := newBiller(t, db)
	costsIn := func(round int) map[string]wholeCost {
		s := b.start()
		s.playRound() // registers the child's job kind
		b.postponeRecounts()
		s.playUntil(round)
		return s.costsUntilEnd()
	}
	early := costsIn(10)
	late := costsIn(laterRound)
	for name, want := range early {
		got := late[name]
		t.Logf("%s: %+v, then %+v", name, want, got)
		if name == "round" && laterRound > flowstore.MostClosed+1 { // it finds the oldest closed name, and deletes its two rows
			want.read.rows++
			want.written.rows += 2
		}
		assert.Equal(t, want.commits, got.commits, name)
		assert.Equal(t, want.read.rows, got.read.rows, name)
		assert.Equal(t, want.written.rows, got.written.rows, name)
		assert.Equal(t, want.read.statements, got.read.statements, name)
		// The numbers in keys and values get more digits.
		assert.LessOrEqual(t, got.read.bytes, want.read.bytes*11/10, name)
		assert.LessOrEqual(t, got.written.bytes, want.written.bytes*11/10, name)
	}
}

func TestLateRoundsCostTheSame(t *testing.T) {
	requireSameCosts(t, openMetered(t, "memory"), 14)
}

func TestRoundsCostTheSameOnceClosedNamesExpire(t *testing.T) {
	tier.Thorough(t)
	requireSameCosts(t, openMetered(t, "memory"), flowstore.MostClosed+100)
}

// sizeUnderRetention plays until a round, with a pass of retention whenever the flow has aged by the kept rounds.
func (s *subscription) sizeUnderRetention(round, keptRounds int) size {
	for s.round < round {
		s.playUntil(min(s.round+keptRounds, round))
		s.prune(keptRounds)
	}
	return s.storedSize()
}

func TestRetentionBoundsTheSizeOfAFlow(t *testing.T) {
	const keptRounds = 3
	const early, late = 3 * keptRounds, 5 * keptRounds
	s := newBiller(t, openMetered(t, "memory")).start()
	first := s.sizeUnderRetention(early, keptRounds)
	second := s.sizeUnderRetention(late, keptRounds)
	t.Logf("%+v, then %+v", first, second)
	const closedNames = late - early
	assert.Equal(t, first.rows+2*closedNames, second.rows, "only closed names add rows, two each")
	assert.LessOrEqual(t, second.bytes, first.bytes*101/100+500*closedNames)
}

package pulltest

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Shop runs gates that charge at a bank, one after another on the same store.
type Shop struct {
	IsBankSilent atomic.Bool // it charges, but answers neither calls nor look-ups
	IsBankAway   atomic.Bool // it refuses all connections

	tb     testing.TB
	ledger *memory.Store
	Log    Log

	mu      sync.Mutex
	charges map[string]bool // by their idempotency keys
}

// NewShop returns a shop whose bank is well.
func NewShop(tb testing.TB) *Shop {
	return &Shop{tb: tb, ledger: memory.New(), charges: map[string]bool{}}
}

var errNoAnswer = errors.New("the bank has not answered")

// StartGate runs a gate until stop is called, or the test ends.
func (s *Shop) StartGate(source ack.Source) (stop func()) {
	gate, err := ack.NewGate(s.ledger, ack.Contract{
		Version: 1, OperationScope: "payments", RequiredEffect: "one charge", EvidenceSource: "the bank",
		Effect: ack.ExternalWithKey, Lookup: s.findCharge, Confirms: source.Confirms(),
		Retry:     ack.RetryPolicy{AttemptLimit: 100},
		Retention: ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
	}, ack.Options{Logger: s.Log.Logger()})
	require.NoError(s.tb, err)
	ctx, cancel := context.WithCancel(s.tb.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(s.tb, gate.Run(ctx, source, s.charge), context.Canceled) })
	stop = func() {
		cancel()
		running.Wait()
	}
	s.tb.Cleanup(stop)
	return stop
}

func (s *Shop) charge(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.IsBankAway.Load() {
		return ack.Evidence{}, ack.NotReached(errNoAnswer)
	}
	s.charges[a.ProviderKey] = true
	if s.IsBankSilent.Load() {
		return ack.Evidence{}, errNoAnswer
	}
	return ack.Evidence{ID: a.ProviderKey}, nil
}

func (s *Shop) findCharge(_ context.Context, r ack.Record) (ack.Finding, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.IsBankSilent.Load() || !s.charges[r.ProviderKey] {
		return ack.Finding{}, errNoAnswer
	}
	return ack.Finding{Evidence: r.ProviderKey}, nil
}

// DeadLetters returns how many messages have a dead letter in the store.
func (s *Shop) DeadLetters() int {
	page, err := ops.List(s.tb.Context(), s.ledger, ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})
	require.NoError(s.tb, err)
	return len(page.Items)
}

// Charges returns how often the bank has taken money.
func (s *Shop) Charges() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.charges)
}

package cost_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An overtakenStore has no transactions, and lets a colleague's change come just before each one of its own.
type overtakenStore struct {
	store.Backend
	port.Carrier
	colleague func()
}

func (s overtakenStore) ConfigureTrigger(ctx context.Context, req occurrence.ConfigureTrigger) (occurrence.Settings, error) {
	if req.LiveLeases != 0 { // after an earlier request, ops would notice the change without the engine
		s.colleague()
	}
	return s.Backend.ConfigureTrigger(ctx, req)
}

func TestChangeOfLimitsThatIsOvertakenIsRefusedWithoutTransactions(t *testing.T) {
	s := openWithDone(t).newProcess()
	seen, err := ops.ReadLimits(t.Context(), s, ops.Filter{})
	require.NoError(t, err)
	change := func(db store.Backend, concurrency int) error {
		return errorOf(ops.ChangeLimits(t.Context(), db, ops.LimitsChange{Subject: seen[0].Subject, Seen: seen[0].Seen, Concurrency: concurrency, Operator: "ann", Reason: "slow"}))
	}
	err = change(overtakenStore{s, port.Pass(s), func() { require.NoError(t, change(s, 7)) }}, 9)
	assert.Equal(t, &ops.ChangedError{Subject: seen[0].Subject}, err)
	log, err := s.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	require.Len(t, log.Acts, 1)
	assert.Equal(t, "slow (concurrency from 500 to 7)", log.Acts[0].Reason)
}

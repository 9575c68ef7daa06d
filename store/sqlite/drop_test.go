package sqlite_test

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Other writers wait for each transaction, so a large namespace takes several.
func TestLargeNamespaceIsDroppedInSteps(t *testing.T) {
	var commits atomic.Int64
	s := faultyLog(t, &faults{after: func(query string) error {
		if query == "COMMIT" {
			commits.Add(1)
		}
		return nil
	}}, nil)
	for range 50 {
		_, err := s.AppendEvents(t.Context(), noted(orders, slices.Repeat([]string{"sold"}, 100)...))
		require.NoError(t, err)
	}
	commits.Store(0)
	dropped, err := s.DropNamespace(t.Context(), faultyShop)
	require.NoError(t, err)
	assert.EqualValues(t, 5002, dropped.Events)
	assert.Greater(t, commits.Load(), int64(3))
	assert.Empty(t, contents(t, s, orders))
}

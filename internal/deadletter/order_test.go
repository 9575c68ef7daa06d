package deadletter

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// readInOrder returns entries of one order key, whose order is that of their names.
func readInOrder(names []string) (entries []Entry, _ error) {
	for _, name := range names {
		entries = append(entries, Entry{Name: name, OrderKey: "ann", Position: Position{Key: name}})
	}
	return entries, nil
}

func TestWorklistReadsEachMarkOnceAndListsFewNamesForATake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 3_000
		var names []string
		for n := range count {
			names = append(names, fmt.Sprintf("%04d", n))
		}
		var w Worklist
		listed, read := 0, 0
		for ; len(names) > 0; names = names[1:] {
			if w.CountTake(); w.IsStale() {
				listed += len(names)
				require.NoError(t, w.Update(names, func(some []string) ([]Entry, error) {
					read += len(some)
					slices.Reverse(some)
					return readInOrder(some)
				}))
			}
			require.True(t, w.Lines[0].ConfirmFirst())
			require.Equal(t, names[0], w.Lines[0].First().Name)
			w.Forget(w.Lines[0])
		}
		assert.Equal(t, count, read)
		assert.LessOrEqual(t, listed, count*(namesPerTake+1))
	})
}

func TestSecondListingBringsTheMarkThatTheFirstHasMissed(t *testing.T) {
	var w Worklist
	require.NoError(t, w.Update([]string{"2"}, readInOrder))
	line := w.Lines[0]
	assert.False(t, line.First().IsConfirmed)

	require.NoError(t, w.Update([]string{"2", "1"}, readInOrder))
	assert.False(t, line.ConfirmFirst())
	assert.Equal(t, "1", line.First().Name)
}

func TestWorklistIsStaleAfterAnErrorOrAPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Worklist
		require.NoError(t, w.Update([]string{"2"}, readInOrder))
		assert.False(t, w.IsStale())
		time.Sleep(MarkPoll)
		assert.True(t, w.IsStale())

		require.NoError(t, w.Update([]string{"2"}, readInOrder))
		require.Error(t, w.Update([]string{"2", "1"}, func([]string) ([]Entry, error) { return nil, assert.AnError }))
		assert.True(t, w.IsStale())
	})
}

package command_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// addCancelled adds thousands of cancelled jobs of the kind bill, which have no error.
func (s *server) addCancelled(thousands int) {
	s.Helper()
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	for n := range thousands {
		req := occurrence.RecordOccurrences{Scope: countersign.DefaultScope()}
		for i := range 1_000 {
			req.Records = append(req.Records, occurrence.Record{Trigger: "bill", IdempotencyID: fmt.Sprint(n, "-", i), UniqueKey: "k", Replace: true, Payload: []byte(`""`)})
		}
		_, err := db.RecordOccurrences(s.Context(), req)
		require.NoError(s, err)
	}
}

func TestListOfARareErrorStopsAndSaysHowToGoOn(t *testing.T) {
	tier.Thorough(t)
	s := newServer(t)
	s.failWith(occurrence.Never(errors.New("rare")), "first", "second")
	s.run(0, "cancel -all -reason r")
	out, errs := s.runArgs(0, "list", "-state", "cancelled", "-error", "rare")
	assert.Contains(t, out, "bill first")
	assert.Empty(t, errs)
	assert.Contains(t, s.run(0, "list -state cancelled -error rare -limit 1"), "there are more")
	s.addCancelled(21)

	out, errs = s.runArgs(0, "list", "-state", "cancelled", "-error", "rare", "-newest")
	assert.Equal(t, "nothing\n", out)
	assert.Contains(t, errs, "add -limit 0 to read all")
	out, errs = s.runArgs(0, "list", "-state", "cancelled", "-error", "rare", "-newest", "-limit", "0")
	assert.Contains(t, out, "bill first")
	assert.Empty(t, errs)
}

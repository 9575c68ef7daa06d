package engine_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/flowshop"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// emptyAct is what release 0.11 writes for a job that nobody has retried or cancelled.
const emptyAct = `{"Operator":"","Reason":"","At":"0001-01-01T00:00:00Z"}`

// actsOfJobs returns the column acts of the jobs that have it, by the jobs' numbers.
func actsOfJobs(t *testing.T, db *memory.Store) map[int64][]byte {
	tables := engine.Tables()
	jobs := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "occurrences" })]
	column := func(name string) int {
		return slices.IndexFunc(jobs.Columns, func(c driver.Column) bool { return c.Name == name })
	}
	found := map[int64][]byte{}
	for row, err := range engine.Rows(t.Context(), db.Store, jobs) {
		require.NoError(t, err)
		if acts, isSet := row[column("acts")].([]byte); isSet {
			found[row[column("number")].(int64)] = acts
		}
	}
	require.NotEmpty(t, found)
	return found
}

// addEmptyActs rewrites the jobs with the empty fields of release 0.11.
func (s flowShop) addEmptyActs() {
	for number, acts := range actsOfJobs(s.t, s.db) {
		for _, field := range []string{`"Cancelled":`, `"Retried":`} {
			switch {
			case string(acts) == "{}":
				acts = []byte("{" + field + emptyAct + "}")
			case !bytes.Contains(acts, []byte(field)):
				acts = append([]byte("{"+field+emptyAct+","), acts[1:]...)
			}
		}
		damage(s.t, s.db, "occurrences", values{"number": number}, values{"acts": acts})
	}
}

func TestJobsWithAndWithoutEmptyFieldsAreVerifiedAndExported(t *testing.T) {
	s := newFlowShop(t)
	for _, acts := range actsOfJobs(t, s.db) {
		assert.NotContains(t, string(acts), emptyAct)
	}
	asleep := s.Job(flowshop.Asleep)
	want := s.Read(asleep)
	require.NotEmpty(t, want.WaitsFor)
	check := func() {
		assert.Empty(t, s.violations())
		var file bytes.Buffer
		require.NoError(t, storeadmin.Export(t.Context(), s.db.Store, &file))
		copied := memory.New()
		defer copied.Close()
		require.NoError(t, storeadmin.Import(t.Context(), copied.Store, &file))
		assert.Equal(t, actsOfJobs(t, s.db), actsOfJobs(t, copied))
		assert.Equal(t, want, (&flowshop.Shop{T: t, DB: copied, Scope: s.Scope}).Read(asleep))
	}
	check()
	s.addEmptyActs()
	check()
}

func TestFlowThatWasErasedWithEmptyFieldsIsAlreadyErased(t *testing.T) {
	s := newFlowShop(t)
	asleep := s.Job(flowshop.Asleep)
	require.False(t, s.erase(asleep).Already)
	s.addEmptyActs()
	assert.True(t, s.erase(asleep).Already)
}

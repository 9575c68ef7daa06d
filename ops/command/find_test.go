package command_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFindPrintsTheVerdictBesideItsTable(t *testing.T) {
	s := newServer(t)
	job := s.quarantine("order-1")
	const verdict = "The job invoice order-1 is quarantined since "
	out, errs := s.runArgs(0, "find", "order-1")
	assert.Equal(t, 2, strings.Count(out, "\n"))
	assert.True(t, strings.HasPrefix(errs, verdict), errs)
	assert.Contains(t, s.run(0, "show order-1"), verdict)
	assert.Contains(t, s.run(0, "find -scan order-1"), verdict)

	var line struct {
		ops.Item
		Verdict ops.Verdict
	}
	require.NoError(t, json.Unmarshal([]byte(s.run(0, "find -json order-1")), &line))
	assert.EqualValues(t, job, line.Subject)
	assert.Equal(t, "quarantined", line.Verdict.State)
	assert.Contains(t, s.run(0, "find "+strings.Repeat("ab", 16)), "shopctl find -scan")
}

func TestShowTakesAKeyAndPrintsTheStepsOfAFlow(t *testing.T) {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	var key string
	trip := flow.Define[string, string]("trip", flow.Options{})
	trip.Handle(w, func(f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "book", func(_ context.Context, k string) (string, error) { key = k; return "", nil }); err != nil {
			return "", err
		}
		return flow.NewSignal[string]("paid").Await(f, "payment", 0)
	})
	_, err := trip.Start(t.Context(), db, "", &occurrence.RecordOptions{ID: "trip-1"})
	require.NoError(t, err)
	_, err = w.RunDue(t.Context())
	require.NoError(t, err)

	assert.Contains(t, s.run(0, "find "+key), "flow:trip trip-1")
	assert.Contains(t, s.run(0, "find -scan "+key), "flow:trip trip-1")
	assert.Regexp(t, `(?s)step +book +step +done.*step +payment +await +awaiting_signal +paid.*The flow trip trip-1 waits for the signal "paid"`, s.run(0, "show "+key))
	var story ops.Story
	require.NoError(t, json.Unmarshal([]byte(s.run(0, "show -json trip-1")), &story))
	assert.Equal(t, "awaiting_signal", story.Flows[0].Steps[1].State)
}

func TestCommandSaysWhoWasFirstAndNamesTheRecordsOfActs(t *testing.T) {
	s := newServer(t)
	job := s.quarantine("order-1")
	s.run(0, "cancel -operator ann -reason test "+job)
	assert.Regexp(t, `somebody was first: ann cancelled it at .* UTC: test`, s.run(1, "retry -operator bob -reason repaired "+job))
	assert.Contains(t, s.run(0, "acts"), "invoice order-1")
	assert.Contains(t, s.run(0, "acts -json"), `"title":"invoice order-1"`)
}

func TestFindSaysOfWhichTenantEachVerdictIs(t *testing.T) {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	ship := occurrence.Define[string]("ship", occurrence.JobOptions{})
	for _, tenant := range []string{"default", "acme"} {
		scope := countersign.Scope{EventStore: "default", Namespace: tenant}
		_, err := ship.Record(t.Context(), db, "", &occurrence.RecordOptions{ID: "order-1", Scope: scope})
		require.NoError(t, err)
	}
	_, errs := s.runArgs(0, "find", "order-1")
	assert.Contains(t, errs, "waits for a worker.\n  in the tenant acme\n")
	assert.Equal(t, 1, strings.Count(errs, "in the tenant"))
}

package command_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestShowTellsADoubtOnceAndAfterItsCall(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	checkout := flow.Define[int, int]("checkout", flow.Options{})
	checkout.Handle(worker, func(f *flow.Run, _ int) (int, error) {
		return flow.Call(f, "charge", func(context.Context, string) (int, error) { return 0, errors.New("the bank is away") }, nil)
	})
	_, err := checkout.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	countersigntest.Work(t, worker)

	out := s.run(0, "show order-1")
	assert.Equal(t, 1, strings.Count(out, "the bank is away"), out)
	assert.Equal(t, 1, strings.Count(strings.ToLower(out), "nobody knows"), out)
	assert.Regexp(t, `(?s) recorded .* called .* attempted .*charge: in doubt`, out)
}

func TestShowCountsTheChildrenOfAFanOut(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	incident.HoldFanOut(t, db, 230)

	out := s.run(0, "show batch-1")
	assert.Regexp(t, `(?s)HTTP 202 Accepted\n.* doc-3: started\n.* children started: 223 `, out)
	assert.Regexp(t, `(?s)children: 228 done, 1 failed, 1 held\n.*doc-3 +child +failed.*doc-7 +child +held`, out)
	assert.Regexp(t, `\nNot all records .* Only 20 children .* Jobs are only found .*\n`, out, "the notes share a line")
	assert.NotRegexp(t, "published|queued for|doc-10|doc-200", out)
	assert.NotContains(t, s.run(0, "show -limit -1 batch-1"), "vector of")
	assert.Regexp(t, `doc-200 +child +done +embed "vector of`, s.run(0, "show -limit -1 -payload batch-1"))

	assert.Regexp(t, `"published".*"answered".*"doc-3: failed"`, s.run(0, "show -json -limit -1 batch-1"))
	assert.NotContains(t, s.run(0, "show -json batch-1"), `"doc-3: failed"`, "the limit cuts the JSON")
}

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

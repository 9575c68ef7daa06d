package occurrence_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCloseAfterGiveUpWithoutAHandlerIsLoggedOnce(t *testing.T) {
	var logged strings.Builder
	options := occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&logged, nil))}
	w := occurrence.NewWorker(countersigntest.Memory(t).Open(), countersign.DefaultScope(), options)
	handle := func(name string, closes bool) *occurrence.Job[int] {
		job := occurrence.Define[int](name, occurrence.JobOptions{CloseAfterGiveUp: closes})
		job.Handle(w, func(context.Context, int, occurrence.Claimed) error { return nil })
		return job
	}
	handle("plain", false)
	handle("alone", true)
	handle("compensated", true).OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return nil })

	countersigntest.Work(t, w)
	countersigntest.Work(t, w)
	require.Equal(t, 1, strings.Count(logged.String(), "CloseAfterGiveUp"), logged.String())
	assert.Contains(t, logged.String(), "trigger=alone")
}

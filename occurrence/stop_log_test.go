package occurrence_test

import (
	"bytes"
	"context"
	"log/slog"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A lateClaimer stops its worker just before the worker gets the result of a claim.
type lateClaimer struct {
	store.Wrapper
	stop context.CancelFunc
}

func (l lateClaimer) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	defer l.stop()
	return l.Wrapper.ClaimOccurrences(ctx, req)
}

func TestJobThatIsClaimedAtTheStopIsGivenBackInSilence(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	_, err := mail.Record(t.Context(), db, 0, &occurrence.RecordOptions{ID: "1"})
	require.NoError(t, err)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var log bytes.Buffer
	options := occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	worker := occurrence.NewWorker(lateClaimer{store.Wrap(db), stop}, countersign.DefaultScope(), options)
	mail.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	require.ErrorIs(t, worker.Run(ctx), context.Canceled)

	job, err := mail.Ref("1").Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Waiting, job.State)
	assert.Empty(t, log.String())
}

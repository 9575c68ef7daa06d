package occurrence_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandlerThatIgnoresItsContextIsToldOfItsTimeout(t *testing.T) {
	for _, result := range []error{nil, errors.New("late")} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			var logged bytes.Buffer
			w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&logged, nil))})
			render := occurrence.Define[int]("render", occurrence.JobOptions{Timeout: 3 * time.Second, Attempts: 1})
			render.Handle(w, func(context.Context, int, occurrence.Claimed) error {
				time.Sleep(time.Minute)
				return result
			})
			_, err := render.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "1"})
			require.NoError(t, err)
			require.ErrorIs(t, during(t, w, func() { time.Sleep(time.Hour) }), context.Canceled)

			job, err := render.Ref("1").Read(t.Context(), db)
			require.NoError(t, err)
			assert.Contains(t, job.LastError, "Timeout of 3s")
			synctest.Wait()
			_, advice, isLogged := strings.Cut(logged.String(), "has succeeded too late")
			assert.Equal(t, result == nil, isLogged)
			assert.Equal(t, result == nil, strings.Contains(advice, "Timeout of 3s"))
		})
	}
}

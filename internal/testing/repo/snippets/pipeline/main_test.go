package main

import (
	"context"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// logOfRun runs the program for some seconds, and returns its log.
func logOfRun(t *testing.T) string {
	t.Helper()
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		time.Sleep(5 * time.Second)
		stop()
	}()
	require.NoError(t, run(ctx))
	return logged.String()
}

func TestRetryOfTheVideoEncodesOnlyTheBrokenRendition(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		t.Setenv("BROKEN", "720p")
		logged := logOfRun(t)
		assert.Equal(t, 2, strings.Count(logged, "encoded"))
		assert.NotContains(t, logged, "published")

		db, err := sqlite.Open(t.Context(), "videos.db", nil)
		require.NoError(t, err)
		state, reason, err := pipelineFlow.Ref("video-1").Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, flow.Stuck, state)
		assert.Contains(t, reason, "renditions/720p")
		found, err := ops.Find(t.Context(), db, "video-1")
		require.NoError(t, err)
		_, err = ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: found[0].Subject, Operator: "ann", Reason: "fixed"})
		require.NoError(t, err)
		require.NoError(t, db.Close())

		t.Setenv("BROKEN", "")
		logged = logOfRun(t)
		assert.Equal(t, 1, strings.Count(logged, "encoded"))
		assert.Regexp(t, `published \[\S+/360p \S+/720p \S+/1080p\]`, logged)
	})
}

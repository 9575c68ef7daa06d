package main

import (
	"context"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mailsOfRun runs the program for a time, and returns how many mails it has sent.
func mailsOfRun(t *testing.T, d time.Duration) int {
	t.Helper()
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		time.Sleep(d)
		stop()
	}()
	require.NoError(t, run(ctx))
	return strings.Count(logged.String(), "mail to ann@example.com")
}

func TestSleepSurvivesARestartAndTheMailIsSentOnce(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, 0, mailsOfRun(t, 7*time.Second), "stopped during the sleep")
		assert.Equal(t, 1, mailsOfRun(t, 7*time.Second), "only the rest of the sleep is left")
		assert.Equal(t, 0, mailsOfRun(t, 20*time.Second), "the flow with this id has ended")
	})
}

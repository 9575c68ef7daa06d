package main

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A flowShell has checkouts that charge, and then wait for a signal. Those whose ids begin with "stuck" can't ship.
type flowShell struct {
	*shell
	worker  *occurrence.Worker
	refunds int
}

var checkoutFlow = flow.Define[string, string]("checkout", flow.Options{Attempts: 1, Concurrency: 1})

func newFlowShell(t *testing.T, ids ...string) *flowShell {
	sh := newShell(t)
	s := &flowShell{shell: sh, worker: occurrence.NewWorker(sh.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})}
	refund := flow.Undo(func(context.Context, string, int) error {
		s.refunds++
		return nil
	}, nil)
	checkoutFlow.Handle(s.worker, func(f *flow.Run, id string) (string, error) {
		if _, err := flow.Call(f, "charge", func(context.Context, string) (int, error) { return 4111, nil }, nil, refund); err != nil {
			return "", err
		}
		if strings.HasPrefix(id, "stuck") {
			return flow.Step(f, "ship", func(context.Context, string) (string, error) { return "", errors.New("the carrier is away") })
		}
		return flow.NewSignal[string]("settled").Await(f, "settlement", 0)
	})
	for _, id := range ids {
		_, err := checkoutFlow.Start(s.Context(), s.db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(s, err)
	}
	s.work()
	return s
}

func (s *flowShell) work() {
	s.Helper()
	_, err := s.worker.RunDue(s.Context())
	require.NoError(s, err)
}

// copied returns the printed command that has some words, without the program's name and with a reason.
func (s *flowShell) copied(out, words string) string {
	s.Helper()
	for _, match := range regexp.MustCompile(`countersign (\w+ -tables .*)`).FindAllStringSubmatch(out, -1) {
		if strings.Contains(match[1], words) {
			return strings.Replace(match[1], placeholderReason, "because", 1)
		}
	}
	require.FailNow(s, "no command has "+words, out)
	return ""
}

func TestStatusLeadsToTheOutcomeOfAHeldFlow(t *testing.T) {
	s := newFlowShell(t, "stuck-1", "stuck-2", "stuck-3", "waits")
	out := s.run(exitFound, "status")
	assert.Regexp(s, `flow +flow:checkout +4 +\S+ +0 +3 +3 flows are held`, out) // a replay can be due by now
	assert.Contains(s, out, `flow:checkout: signal "settled" in step "settlement" (1)`)
	assert.Contains(s, out, "the carrier is away")
	assert.NotContains(s, out, "without-undo")

	result, failure := s.copied(out, "-result"), s.copied(out, "-error")
	assert.Contains(s, s.run(exitError, result), "not JSON")
	s.run(exitError, failure)
	s.run(exitError, result+" -done")
	result = strings.Replace(result, placeholderResult, `"label"`, 1)
	assert.Contains(s, s.run(0, result+" -dry-run"), "nothing was changed")
	assert.Contains(s, s.run(0, result), "is now given the outcome")
	s.work()
	assert.Regexp(s, `completed +- +"label"`, s.run(0, "show -payload stuck-1"))
	assert.NotContains(s, s.run(0, "show stuck-1"), `"label"`)

	assert.Contains(s, s.run(0, "retry -reason again checkout"), "2 done")
	s.work()
	s.run(exitError, "outcome -step ship -error lost -reason gone flow:checkout")
	assert.Contains(s, s.run(0, "outcome -step ship -error lost -reason gone -all flow:checkout"), "2 done")
	s.work()
	assert.Equal(s, 2, s.refunds)
	assert.Regexp(s, `failed +\S+ +flow:checkout stuck-2 +.*lost`, s.run(0, "list -state failed checkout"))
	assert.NotContains(s, s.run(0, "status -max-age 1ns"), "countersign.flow")
	assert.Contains(s, s.run(0, "acts"), "outcome")
}

func TestCancelAsksWhetherAFlowIsUndone(t *testing.T) {
	s := newFlowShell(t, "a", "b", "c")
	assert.Regexp(s, `waiting +- +flow:checkout a +waits for signal "settled"`, s.run(0, "list -state waiting flow:checkout"))
	assert.Contains(s, s.run(exitFound, "cancel -reason test -state waiting -all checkout"), "0 done, 0 changed meanwhile, 3 refused")
	job := "job/" + occurrence.ID(countersign.DefaultScope(), checkoutFlow.Trigger(), "a")
	refusal := s.run(exitFound, "cancel -reason test "+job)
	assert.Contains(s, s.run(0, s.copied(refusal, "-without-undo")), "is now cancelled")
	s.work()
	assert.Zero(s, s.refunds)

	undo := s.copied(s.run(0, "show b"), "undo -tables")
	s.run(0, undo+" -dry-run")
	s.work()
	assert.Zero(s, s.refunds)
	s.run(0, undo)
	s.work()
	assert.Equal(s, 1, s.refunds)

	s.run(0, "pause -reason test checkout")
	assert.Contains(s, s.run(0, "undo -reason test -state waiting -all flow:checkout"), "1 done")
	s.work()
	assert.Equal(s, 1, s.refunds)
	s.run(0, "resume -reason test flow:checkout")
	s.work()
	assert.Equal(s, 2, s.refunds)
}

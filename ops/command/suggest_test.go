package command_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runSuggested runs a line that matches nothing, and then the first command that it suggests.
func (s *server) runSuggested(line string) string {
	s.Helper()
	_, errs := s.runArgs(0, strings.Fields(line)...)
	first, _, _ := strings.Cut(errs, "\n")
	_, suggested, isFound := strings.Cut(first, ": "+s.program.Name+" ")
	require.True(s, isFound, "%s suggests nothing: %s", line, errs)
	return s.run(0, strings.ReplaceAll(suggested, "'", ""))
}

func TestFilterThatMatchesNothingSuggestsOneThatWould(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	s.failWith(errors.New("the server is down"), "first", "second")
	assert.Contains(t, s.runSuggested("retry -reason back bill"), "would run 2 of 2 records")
	assert.Contains(t, s.runSuggested("list -state quarantined bill"), "bill second")
	assert.Contains(t, s.runSuggested("cancel -all -reason gone bill"), "bill second")

	letter := deadletter.Letter{Origin: deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}}
	_, err := port.Of(db).Letters().KeepLetter(t.Context(), letter)
	require.NoError(t, err)
	assert.Contains(t, s.runSuggested("retry -all -reason fixed -name orders"), "would replay 1 of 1 record")

	_, errs := s.runArgs(0, "list")
	assert.Empty(t, errs, "a healthy store needs no advice")
	_, errs = s.runArgs(0, "retry", "-all", "-reason", "back", "-tenant", "nobody")
	assert.Empty(t, errs, "nothing would match")
}

func TestUnknownCommandSuggestsAKnownOne(t *testing.T) {
	s := newServer(t)
	for word, meant := range map[string]string{
		"staus": "status", "LIST": "list", "serach": "search", "dlq": "list dlq", "workflows": "list workflows", "jobs": "list jobs",
		"describe": "show", "redrive": "replay",
	} {
		assert.Contains(t, s.run(2, word), "did you mean "+s.program.Name+" "+meant+"?")
	}
	assert.NotContains(t, s.run(2, "frobnicate"), "did you mean")
}

func TestAliasesDoWhatTheirCommandsDo(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	job := s.quarantine("order-1")
	incident.NewFlowTrouble(db).LeaveUnread(t, "bill-1")
	letter := deadletter.Letter{Origin: deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}}
	_, err := port.Of(db).Letters().KeepLetter(t.Context(), letter)
	require.NoError(t, err)
	s.run(0, "pause -reason maintenance invoice")

	for alias, command := range map[string]string{
		"search -json order-1":                 "find -json order-1",
		"audit":                                "acts",
		"list -json dead-letters":              "list -json -state dead_letter calls",
		"list -json DLQ":                       "list -json -state dead_letter calls",
		"list -json flows":                     "list -json flow:bill",
		"list -json -trigger bill flows":       "list -json flow:bill",
		"list -json -state completed workflow": "list -json -state completed flow:bill",
	} {
		want := s.run(0, command)
		require.NotEmpty(t, want, command)
		assert.Equal(t, want, s.run(0, alias))
	}
	assert.NotContains(t, s.run(0, "list flows"), job)
	assert.Contains(t, s.run(2, "retry -reason back flows"), "add -all", "all flows are more than one job kind")
	assert.Contains(t, s.run(0, "replay -reason fixed -dry-run dead-letters"), "would replay 1 of 1 record")
}

func TestListPrintsPayloadsOnlyOnRequest(t *testing.T) {
	s := newServer(t)
	s.quarantine("order-1")
	assert.NotContains(t, s.run(0, "list")+s.run(0, "list -json"), "address")
	assert.Regexp(t, `(?s)PAYLOAD\n.*"address"`, s.run(0, "list -payload"))
	assert.Contains(t, s.run(0, "list -payload -json"), `"payload_start":"\"address\""`)
}

func TestUsualGuessesLeadToTheRecords(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	s.quarantine("order-1")
	incident.NewFlowTrouble(db).LeaveUnread(t, "bill-1")
	letter := deadletter.Letter{Origin: deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}}
	_, err := port.Of(db).Letters().KeepLetter(t.Context(), letter)
	require.NoError(t, err)

	for line, advice := range map[string]string{
		"retry -all -reason back -name invoce": "did you mean -name invoice?",
		"list flows -name bil":                 "did you mean -name bill?",
		"list deadletters -name order":         "did you mean -name orders?",
		"list -state failed":                   "there are some in the state quarantined",
		"list -payload dead-letters":           "show -payload delivery/orders:1",
	} {
		_, errs := s.runArgs(0, strings.Fields(line)...)
		assert.Contains(t, errs, advice, line)
	}
	assert.Regexp(t, `^KIND.*\ncalls +dead_letter +1\n$`, s.run(0, "counts dead-letters"))
}

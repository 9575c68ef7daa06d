package main

import (
	"encoding/json"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEraseDataSubjectLeavesNoDataAndListsWhatHasNoSubject(t *testing.T) {
	s := newShell(t)
	ctx := countersign.WithDataSubject(s.Context(), "acme/customer-7")
	s.recordMarked(ctx, occurrence.Record{Trigger: "hook", IdempotencyID: "1", LimitKey: marker})
	require.NoError(s, relay.Send(ctx, s.db, relay.Message{Kind: "mail", Key: marker, Payload: markedJSON}))
	require.NoError(s, relay.Send(s.Context(), s.db, relay.Message{Kind: "forgotten"}))
	marked := s.markedTables()

	var preview ops.DataSubjectErasure
	require.NoError(s, json.Unmarshal(s.stdout("erase -dry-run -json -data-subject acme/customer-7"), &preview))
	assert.Equal(s, ops.DataSubjectRecords{Jobs: 1, UnfinishedJobs: 1, OutboxMessages: 1, UnsentMessages: 1}, preview.Erased)
	assert.Contains(s, s.run(exitError, "erase -data-subject acme/customer-7"), "-reason")
	s.run(exitError, "erase -reason asked -data-subject acme/customer-7 -tenant acme")
	assert.Contains(s, s.run(0, "erase -reason asked -data-subject customer-7"), "No record has this data subject")
	for _, line := range []string{"erase -reason asked -data-subject nobody", "erase -dry-run -data-subject nobody", "erase -reason asked -id nobody"} {
		assert.Regexp(s, `nothing was found[^\n]*\n$`, string(s.stdout(line)))
	}
	assert.Contains(s, s.run(0, "erase -without-subject"), "outbox messages of forgotten: 1")
	require.Equal(s, marked, s.markedTables())

	out := s.run(0, "erase -reason asked -data-subject acme/customer-7")
	for _, text := range []string{"complete: no record", "DestroySubjectKey", "EraseOwner", "Unschedule"} {
		assert.Contains(s, out, text)
	}
	assert.Empty(s, s.markedTables())
	assert.Contains(s, s.run(0, "acts"), preview.Hash)
}

func TestEraseRefusesTheMarksOfASavedList(t *testing.T) {
	s := newShell(t)
	s.recordMarked(countersign.WithDataSubject(s.Context(), "customer-7"), occurrence.Record{Trigger: "hook", IdempotencyID: "1"})
	s.recordMarked(s.Context(), occurrence.Record{Trigger: "hook", IdempotencyID: "customer-7"})
	for _, flag := range []string{"-data-subject", "-id"} {
		erase := func(mode, name string) (code int, output string) {
			code, out, errs := runCommand(s.T, "", "-tables", s.tables, "erase", mode, flag, name)
			return code, out + errs
		}
		for name, fault := range map[string]string{
			"\ufeffcustomer-7":         "a byte order mark",
			"customer-7\ncustomer-8":   "a line break",
			"customer-7\rcustomer-8\r": "a line break",
			"ren\xe9":                  "invalid UTF-8",
			"\xff\xfecustomer-7":       "invalid UTF-8",
		} {
			code, output := erase("-reason=asked", name)
			assert.Equal(s, exitError, code, output)
			assert.Contains(s, output, flag+" has "+fault)
		}
		code, output := erase("-dry-run", "customer-7\r")
		assert.Zero(s, code, output)
		assert.Regexp(s, `  1 job\n|would erase 1 of 1 record`, output)
	}
}

func (s *shell) previewSubject(subject string) (preview ops.DataSubjectErasure) {
	require.NoError(s, json.Unmarshal(s.stdout("erase -dry-run -json -data-subject "+subject), &preview))
	return preview
}

func TestEraseDataSubjectWithATokenTakesOnlyWhatWasSeen(t *testing.T) {
	s := newShell(t)
	ctx := countersign.WithDataSubject(s.Context(), "ada")
	s.recordMarked(ctx, occurrence.Record{Trigger: "hook", IdempotencyID: "1"})
	seen := s.previewSubject("ada").Seen
	assert.Contains(s, s.run(0, "erase -dry-run -data-subject ada"), "-seen "+seen)
	s.recordMarked(ctx, occurrence.Record{Trigger: "hook", IdempotencyID: "2"})

	refusal := s.run(1, "erase -reason asked -data-subject ada -seen "+seen)
	preview := s.previewSubject("ada")
	assert.Equal(s, 2, preview.Erased.UnfinishedJobs)
	assert.Contains(s, refusal, "not those that you have seen")
	assert.Contains(s, refusal, "-seen "+preview.Seen)

	s.run(0, "erase -reason asked -data-subject ada -seen "+preview.Seen)
	assert.Empty(s, s.markedTables())
}

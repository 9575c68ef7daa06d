package command_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// attempt records jobs of the kind bill, and lets each have one attempt. A retry comes after an hour.
func (s *server) attempt(handle func(context.Context, *memory.Store, occurrence.Claimed) error, ids ...string) {
	s.Helper()
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	job := occurrence.Define[string]("bill", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	job.Handle(w, func(ctx context.Context, _ string, c occurrence.Claimed) error { return handle(ctx, db, c) })
	for _, id := range ids {
		_, err := job.Record(s.Context(), db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(s, err)
	}
	_, err := w.RunDue(s.Context())
	require.NoError(s, err)
}

// startTrials starts flows that sleep for two weeks.
func (s *server) startTrials(ids ...string) {
	s.Helper()
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	trial := flow.Define[int, int]("trial", flow.Options{})
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	trial.Handle(w, func(f *flow.Run, _ int) (int, error) { return 0, flow.Sleep(f, "free", 14*24*time.Hour) })
	for _, id := range ids {
		_, err := trial.Start(s.Context(), db, 1, &occurrence.RecordOptions{ID: id})
		require.NoError(s, err)
	}
	_, err := w.RunDue(s.Context())
	require.NoError(s, err)
}

func (s *server) failWith(err error, ids ...string) {
	s.Helper()
	s.attempt(func(context.Context, *memory.Store, occurrence.Claimed) error { return err }, ids...)
}

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

// runFirstGroup runs the command that errors prints for its largest group.
func (s *server) runFirstGroup(args ...string) string {
	s.Helper()
	out, _ := s.runArgs(0, append([]string{"errors", "-json"}, args...)...)
	var group struct{ Command string }
	require.NoError(s, json.NewDecoder(strings.NewReader(out)).Decode(&group))
	var words []string
	for _, word := range shellWord.FindAllString(strings.Replace(group.Command, "WHY", "repaired", 1), -1)[1:] {
		words = append(words, strings.Trim(word, "'"))
	}
	out, _ = s.runArgs(0, words...)
	return out
}

func TestErrorsPrintsTheCommandThatRetriesExactlyOneGroup(t *testing.T) {
	s := newServer(t)
	s.failWith(occurrence.Never(errors.New("timeout after 3s")), "1", "2")
	s.failWith(occurrence.Never(errors.New("timeout after 15s")), "3")
	s.failWith(occurrence.Never(errors.New("read timeout after 3s")), "4")

	assert.Regexp(t, `(?s)^3  «timeout after \*»\n.*shopctl retry -error '«timeout after \*»' -reason WHY -all\n\n1  «read`, s.run(0, "errors"))
	assert.Contains(t, s.run(0, "errors -limit 2"), "it has stopped after 2 records")
	assert.Contains(t, s.runFirstGroup("-since", "1h", "bill"), "3 records: 3 done")
	assert.Contains(t, s.run(0, "list -error READ"), "bill 4")
	assert.Equal(t, "nothing\n", s.run(0, "list -until 1h"))
}

func TestErrorsLeadsToTheJobsThatAreBeingRetried(t *testing.T) {
	s := newServer(t)
	s.failWith(errors.New("down"), "1", "2")

	assert.Contains(t, s.run(0, "errors"), "shopctl errors -state retrying job")
	assert.Contains(t, s.runFirstGroup("-state", "retrying"), "2 records: 2 done")
}

func TestOutcomeKeepsItsOwnErrorFlag(t *testing.T) {
	help := newServer(t).run(0, "outcome -h")
	assert.Contains(t, help, "  -error name")
	assert.Contains(t, help, "  -with-error text")
}

func TestRunAllEndsSleepsOnlyIfTheyAreChosen(t *testing.T) {
	s := newServer(t)
	s.startTrials("1", "2")
	s.failWith(errors.New("down"), "3")

	assert.Regexp(t, `(?s)bill 3 +retrying: down.*flow:trial 1 +waits for the end of the sleep`, s.run(0, "list -state waiting"))
	assert.Contains(t, s.run(0, "run -reason r -dry-run -json -state waiting"), `"included":{"retrying":1},"left_out":{"sleeping":2}`)
	out := s.run(0, "run -reason r -all")
	assert.Contains(t, out, "1 record: 1 done")
	assert.Contains(t, out, "2 sleeping.\nTo run those too, choose them with -state sleeping.")
	assert.Regexp(t, `jobs +sleeping +2\n`, s.run(0, "counts"))
	assert.Regexp(t, `(?s)jobs +retrying +1\n.*jobs +sleeping +0\n`, s.run(0, "counts -error down"))
	assert.Contains(t, s.run(0, "run -reason r -all -state sleeping"), "2 records: 2 done")
	assert.Contains(t, s.run(0, "counts -json flow:trial"), `{"kind":"job","state":"sleeping","count":0}`)
}

func TestRunAllSendsTheOutboxMessagesThatHaveFailed(t *testing.T) {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "a", Kind: "k", Payload: payload}, {ID: "b", Kind: "k", Payload: payload}},
	})
	require.NoError(t, err)
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: "a", Error: "refused", RetryAfter: time.Hour})
	require.NoError(t, err)

	assert.Contains(t, s.run(0, "run -reason r -all outbox"), "1 record: 1 done")
	claimed, err = db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	assert.Len(t, claimed, 1)
}

func TestKindsHaveTheWordsOfOperators(t *testing.T) {
	s := newServer(t)
	for word, kind := range map[string]string{"outbox": "effect", "calls": "delivery", "kinds": "trigger", "job-kinds": "trigger", "deliveries": "delivery"} {
		assert.Contains(t, s.run(0, "counts -json "+word), `{"kind":"`+kind+`"`)
	}
}

func TestListShowsBothEndsOfALongError(t *testing.T) {
	s := newServer(t)
	s.failWith(occurrence.Never(errors.New("send "+strings.Repeat("row ", 100)+"certificate has expired")), "1")
	assert.Regexp(t, `send row .*….* certificate has expired\n`, s.run(0, "list"))
}

func TestSecondOperatorOfABulkActionLearnsWhoWasFirst(t *testing.T) {
	s := newServer(t)
	first := s.quarantine("1")
	s.quarantine("2")
	s.failWith(occurrence.Never(errors.New("other")), "3")
	out, _ := s.runArgs(0, "retry", "-reason", "r", "-dry-run", "-json", "invoice")
	var preview struct{ Seen string }
	require.NoError(t, json.Unmarshal([]byte(out), &preview))
	s.run(0, "cancel -operator day-shift -reason test "+first)
	s.run(0, "retry -operator unrelated -reason r bill")

	assert.Contains(t, s.run(1, "retry -reason r -all -seen "+preview.Seen+" invoice"), "day-shift cancelled it")
	assert.Contains(t, s.run(1, "retry -reason r "+first), "day-shift cancelled it")
}

func TestSuggestedCommandKeepsAnInvisibleCharacter(t *testing.T) {
	s := newServer(t)
	db := memory.Open(s.databases[shopDSN])
	defer db.Close()
	queue := countersign.Namespace{EventStore: "default", Name: "Acme\u00a0Ltd"}.Scope()
	job := occurrence.Define[int]("bill", occurrence.JobOptions{Attempts: 1})
	w := occurrence.NewWorker(db, queue, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	job.Handle(w, func(context.Context, int, occurrence.Claimed) error { return errors.New("down") })
	_, err := job.Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: queue})
	require.NoError(t, err)
	_, err = w.RunDue(t.Context())
	require.NoError(t, err)
	out, _ := s.runArgs(0, "errors", "-tenant", queue.Namespace)
	assert.Contains(t, out, `shopctl retry -tenant $'Acme\xc2\xa0Ltd' `)
}

package console_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func requireInOrder(t *testing.T, text string, parts ...string) {
	t.Helper()
	rest := text
	for _, part := range parts {
		var found bool
		_, rest, found = strings.Cut(rest, part)
		require.True(t, found, "%q is missing, or too early: %s", part, text)
	}
}

func TestStoryLeadsFromTheMessageToWhatIsPlanned(t *testing.T) {
	shop := incident.New(t, "")
	found := newClient(t, shop.DB, "ann").search("order-1")
	found.click("send-invoice order-1").click("Retry").submit("reason", "there is room again")
	shop.Advance(time.Second)
	shop.Work(t)

	story := found.click("place-order order-1")
	requireInOrder(t, story.text(),
		"Timeline", "Answered", "check-card", "charge", "send-invoice order-1", "1 h 59 min later", "Retried", "there is room again", "Completed",
		"Not yet happened", "ask-for-review order-1", "What belongs to it")
	requireInOrder(t, story.html, `class="depth0`, "place-order", `class="depth1`, "checkout", `class="depth2`, "send-invoice")
}

func TestStoryShowsPayloadsAsTheyAre(t *testing.T) {
	db := memory.New()
	for id, answer := range map[string]any{"exact": uint64(1<<64 - 1), "large": strings.Repeat("ä", 100_000)} {
		_, err := once.Do(t.Context(), db, once.Message{Handler: "h", ID: id}, func(context.Context, *memory.Tx) (any, error) { return answer, nil })
		require.NoError(t, err)
	}
	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.search("exact").click("h exact").text(), "18446744073709551615")
	large := ann.search("large").click("h large")
	assert.Contains(t, large.text(), "ä… This is its beginning")
	assert.Less(t, len(large.html), 40_000)
}

func TestCauseThatIsNoSubjectIsNoLink(t *testing.T) {
	db := memory.New()
	_, err := incident.Export.Record(countersign.WithCause(t.Context(), "javascript:alert(1)"), db, incident.Order{}, &occurrence.RecordOptions{ID: "march"})
	require.NoError(t, err)
	story := newClient(t, db, "ann").search("march").click("export march")
	assert.Contains(t, story.text(), "by javascript:alert(1)")
	assert.NotRegexp(t, `href="[^"]*javascript`, story.html)
}

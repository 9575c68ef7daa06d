package ops_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNeedsAttentionPutsTheMostUrgentFirst(t *testing.T) {
	now := time.Now()
	o := ops.Overview{Now: now, Places: []ops.Place{
		{Name: "idle"},
		{Name: "paused", Paused: true},
		{Name: "failed long ago", Failed: 1, FailedAt: now.Add(-25 * time.Hour)},
		{Name: "failed", Failed: 1, FailedAt: now.Add(-time.Hour)},
		{Name: "busy", Waiting: 1000, Since: now.Add(-10 * time.Minute)},
		{Name: "late", Since: now.Add(-11 * time.Minute)},
		{Name: "later", Since: now.Add(-time.Hour)},
		{Name: "stuck", Stuck: 1},
	}}
	var names []string
	for _, p := range o.NeedsAttention(0) {
		names = append(names, p.Name)
	}
	assert.Equal(t, []string{"stuck", "later", "late", "failed", "paused"}, names)
	assert.Len(t, o.NeedsAttention(2*time.Hour), 3)
}

// List finds what status counts as stuck, refused or to be reopened, and Show knows the oldest item of each place.
func TestListFindsWhatStatusCounts(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	places, err := neglect.Fill(t.Context(), db, database.Now(), database.Advance)
	require.NoError(t, err)
	want := map[string]int{}
	for _, p := range places {
		if n := p.Stuck + p.Reopenable + p.Refused; n > 0 {
			want[p.Name] += n
		}
		if p.Oldest != "" {
			_, err := ops.Show(t.Context(), db, p.Oldest, ops.ShowOptions{})
			assert.NoError(t, err)
		}
	}
	page, err := ops.List(t.Context(), db, ops.Filter{})
	require.NoError(t, err)
	got := map[string]int{}
	for _, item := range page.Items {
		got[item.Name]++
	}
	assert.Equal(t, want, got)
}

// What is stored says less about the age of these than about that of an event or a record.
func TestAgesOfProjections(t *testing.T) {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	database := countersigntest.Memory(t)
	db := database.Open()
	commit := func(owner string, position uint64, state durable.StateChange) {
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: database.Now().String()}, State: state})
		require.NoError(t, err)
		database.Advance(time.Hour)
	}
	catchUp := func() {
		noFacts := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
		require.NoError(t, projection.New(db, "p", noFacts, projection.Options{}).CatchUp(t.Context()))
		database.Advance(time.Hour)
	}
	requireAge := func(want time.Duration, oldest countersign.Subject) {
		t.Helper()
		o, err := ops.ReadOverview(t.Context(), db)
		require.NoError(t, err)
		require.Len(t, o.Places, 1)
		require.Equal(t, want, o.Places[0].Age(o.Now))
		require.Equal(t, oldest, o.Places[0].Oldest)
	}

	catchUp() // before any owner has moved, there is no feed
	requireAge(0, "")
	commit("history", 0, durable.Append(payload))
	requireAge(time.Hour, "owner/history")

	catchUp()
	commit("snapshot", 0, durable.Replace(payload))
	requireAge(time.Hour, "owner/snapshot")
	commit("snapshot", 1, durable.Replace(payload))
	requireAge(3*time.Hour, "owner/snapshot") // the time of the first one is lost: it was after the last run

	catchUp()
	_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: "history", Operator: "ann"})
	require.NoError(t, err)
	database.Advance(2 * time.Hour)
	requireAge(2*time.Hour, "owner/history")

	catchUp()
	requireAge(0, "")
}

func TestStatusHasAKindOfMessagesThatOnlyWaitsBehindAnother(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "paid", Key: "order-1"}, relay.Message{Kind: "shipped", Key: "order-1"}))
	all, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	backlogs := map[string]int{}
	for _, b := range all {
		backlogs[b.Name] = b.Backlog
	}
	assert.Equal(t, map[string]int{"paid": 1, "shipped": 1}, backlogs)
}

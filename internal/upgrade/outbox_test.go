//go:build unix

package upgrade

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Release 1c69713 knows neither relay.Send nor the newer syntax of schedules.
func TestMessagesAndSchedulesBesideTheRelease(t *testing.T) {
	t.Parallel()
	program := buildReleasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		d := &deployment{T: t, program: program, at: at}
		d.released("verify")
		clock := newClock(time.Now().Add(-3 * time.Hour))
		use(t, at, clock, func(db processes.Database) {
			d.db = db
			d.sendMessages()
			d.tickSchedules(func() { clock.add(2 * time.Hour) })
		})
	})
}

func (d *deployment) sendMessages() {
	send := func(text string) {
		require.NoError(d, relay.Send(d.Context(), d.db, relay.Message{Kind: "orders", Key: "a", Payload: []byte(text)}))
	}
	send("1")
	send("2")
	assert.Equal(d, "orders 1;0 owners have moved;0 violations;", d.released("publish", "feed", "verify"))
	send("3")
	assert.Equal(d, "orders 2;orders 3;0 violations;", d.released("publish", "publish", "publish", "prune", "verify"))
	_, err := retention.PruneAll(d.Context(), d.db.(retention.Store), retention.Policy{Effects: time.Hour}, nil)
	require.NoError(d, err)
	_, err = d.db.LoadOwner(d.Context(), durable.LoadOwner{Owner: relay.OwnerOfKey("a")})
	assert.ErrorAs(d, err, new(*durable.UnknownOwnerError), "the release has left the owner behind")
	send("4")
	assert.Equal(d, "orders 4;0 violations;", d.released("publish", "verify"))
}

// tickSchedules lets the release look first, when ticks are due by its clock.
func (d *deployment) tickSchedules(passTwoHours func()) {
	schedules := []occurrence.Schedule{
		{ID: "every", Cron: "@every 1h"},
		{ID: "seconds", Cron: "0 0 * * * *"},
		{ID: "sunday", Cron: "0 * * * 1-7"},
		{ID: "zone", Cron: "CRON_TZ=Europe/Berlin @hourly"},
	}
	for _, s := range schedules {
		s.Trigger = "report"
		s.Missed = occurrence.MissedAll
		require.NoError(d, d.db.SetSchedule(d.Context(), occurrence.SetSchedule{Schedule: s}))
	}
	d.released("tick", "tick")
	stored, err := d.db.ListSchedules(d.Context(), countersign.DefaultScope())
	require.NoError(d, err)
	for _, s := range stored {
		assert.Empty(d, s.LastError, s.ID)
	}
	passTwoHours()
	_, err = d.db.TickSchedules(d.Context(), countersign.DefaultScope())
	require.NoError(d, err)
	page, err := d.db.ListOccurrences(d.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope()})
	require.NoError(d, err)
	assert.Len(d, page.Occurrences, 2*len(schedules))
}

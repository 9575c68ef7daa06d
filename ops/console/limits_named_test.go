package console_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops/console"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOperatorSeesAndChangesNamedLimits(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.FillLimits(t, db)
	database.Advance(2 * time.Minute)

	handler, err := console.New(db, console.Options{Timeout: time.Minute, MaxAge: time.Minute, Authenticate: func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: "ann"}, nil
	}})
	require.NoError(t, err)
	ann := client{t: t, handler: handler, base: "http://shop.example/"}
	overview := ann.get("")
	assert.Contains(t, overview.text(), "The limit endpoint is used up or paused")
	assert.Contains(t, overview.text(), "So the workers are busy", "the job of the key fine is late too")
	assert.Contains(t, overview.html, "page=named-limits")
	assert.Contains(t, ann.get("?page=list&kind=job&state=rate_limited").text(), "for the key")
	all := ann.get("?page=named-limits")
	requireInOrder(t, all.text(), "endpoint", "2 active, 1 full, 1 paused", "slow 2", "Full", "busy 0", "Paused", "provider", "All jobs 1 none")
	assert.NotContains(t, all.html, "page=limits")
	assert.Contains(t, ann.get("?page=named-limits&subject=limit/default/endpoint&key=unused").text(), "unused 0 2 from the code")
	assert.Contains(t, ann.get("?page=named-limits&subject=limit/default/other").text(), "other")

	lee := newLimiter(t, db, "lee")
	raised := lee.get("?page=limits&subject=limit/default/endpoint/busy").submit("concurrency", "5", "reason", "paid plan")
	requireInOrder(t, raised.text(), "The limits are saved", "5 override the code says 2", "paused until", "Reset this key", "End the pause")
	assert.NotContains(t, raised.submit("resume", "yes", "reason", "they are back").text(), "paused until")
	assert.Contains(t, lee.get("?page=audit").text(), "paid plan (concurrency from 2 to 5)")
	assert.Contains(t, lee.get("?page=limits&subject=limit/default/provider").submit("rate", "9", "period", "1h0m0s", "reason", "r").text(), "9 per hour override")
}

func TestEndingAPauseSavesTheTypedLimits(t *testing.T) {
	for name, c := range map[string]struct {
		typed []string
		want  string
		acts  int
	}{
		"no new value": {[]string{"concurrency", "2"}, "The pause has ended. Concurrency 2 from the code", 1},
		"concurrency":  {[]string{"concurrency", "1"}, "The limits are saved, and in effect. The pause has ended. Concurrency 1 override", 2},
		"rate":         {[]string{"rate", "9", "period", "1h0m0s"}, "Rate limit 9 per hour override", 2},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			incident.FillLimits(t, db)
			form := newLimiter(t, db, "lee").get("?page=limits&subject=limit/default/endpoint/busy")
			wrong := form.submit("concurrency", "few", "resume", "yes", "reason", "they are back")
			requireInOrder(t, wrong.text(), "must be a whole number", "paused until")

			for range 2 { // a double click
				text := form.submit(append(c.typed, "resume", "yes", "reason", "they are back")...).text()
				assert.Contains(t, text, c.want)
				assert.NotContains(t, text, "paused until")
				assert.Equal(t, c.acts == 2, strings.Contains(text, "are saved"))
			}
			assert.Len(t, actsOf(t, db), c.acts)
		})
	}
}

func TestStaleFormEndsNoPause(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	incident.FillLimits(t, db)
	const limit = "?page=limits&subject=limit/default/endpoint/busy"
	form := newLimiter(t, db, "lee").get(limit)
	newLimiter(t, db, "kim").get(limit).submit("concurrency", "5", "reason", "same words")
	late := form.submit("concurrency", "1", "resume", "yes", "reason", "same words")
	requireInOrder(t, late.text(), "Nothing was changed", "Concurrency 5", "paused until")
}

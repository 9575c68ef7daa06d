package command_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

func newSubscriptions(t *testing.T) (*server, *incident.Subscriptions, string) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	app := incident.NewSubscriptions(t, db)
	return s, app, " " + string(app.Subject)
}

func TestShowOpensOnTheCurrentRound(t *testing.T) {
	s, app, subject := newSubscriptions(t)
	app.Send(t, "plan", "basic", "gold")
	for _, out := range []string{s.run(0, "show"+subject), s.run(0, "show sub-1")} {
		assert.Regexp(t, `(?s)signal -name end -value JSON .*in round 3 since .*input: see -payload\nstatus, set at .*previous round.*won by signal "plan".*TIME \(UTC\)`, out)
		assert.NotContains(t, out, "gold")
		assert.NotRegexp(t, `countersign\.(round|continued|child)`, out)
		assert.Contains(t, out, " outcome -step wait -error NAME -round 3 ")
		assert.NotContains(t, out, "-result")
	}
	assert.NotRegexp(t, `"(input|status|payload)":`, s.run(0, "show -json sub-1"))
	assert.Contains(t, s.run(0, "show -payload sub-1"), `: "on gold"`)
	assert.Contains(t, s.run(1, "outcome -step wait -error gone -round 2 -reason late"+subject), "the flow is in round 3")
}

func TestSignalIsSentOnce(t *testing.T) {
	s, app, subject := newSubscriptions(t)
	const send = `signal -name plan -value "secret" -id call-7 -operator ann -reason phoned`
	assert.Contains(t, s.run(0, send+" -dry-run"+subject), "would be given the signal")
	assert.Contains(t, s.run(0, send+subject), "is now given the signal")
	app.Work(t)
	assert.Contains(t, s.run(0, send+subject), "has got the signal with this id before")
	assert.Contains(t, s.run(0, send+" -json"+subject), `"duplicate":true`)
	assert.Equal(t, 1, strings.Count(s.run(0, "acts -action signal"), "phoned"))

	assert.Contains(t, s.run(2, "signal -name plan -value gold -reason typo"+subject), "not JSON")
	assert.Contains(t, s.run(2, "signal -name plan -reason typo"+subject), "-value must")
	assert.Contains(t, s.run(2, "signal -name plan -value 1"+subject), "-reason must")
	assert.Contains(t, s.run(0, "signal -name plna -value 1 -reason typo"+subject), `the flow waits for ["plan" "end"]`)
	s.run(0, "signal -name end -value true -reason left"+subject)
	app.Work(t)
	assert.Contains(t, s.run(1, "signal -name plan -value 1 -reason late"+subject), "it has completed")
}

func TestLargeValueComesFromTheInputAndIsShownOnRequest(t *testing.T) {
	s, app, subject := newSubscriptions(t)
	const send = "signal -name plan -value - -reason large"
	assert.Contains(t, s.run(2, send+subject), "is empty")
	assert.Contains(t, s.run(2, "outcome -step wait -result - -reason large"+subject), "is empty")
	s.input = `"` + strings.Repeat("x", 2<<20) + `"`
	assert.Contains(t, s.run(2, send+subject), "too large")
	s.input = `"` + strings.Repeat("x", 1<<20-10) + "\"\n"
	s.run(0, send+subject)
	app.Work(t)
	assert.Less(t, len(s.run(0, "show"+subject)), 20_000)
	assert.Greater(t, len(s.run(0, "show -payload"+subject)), 1<<20)
}

func TestValueThatIsNotJSONGetsTheAdviceForItsMistake(t *testing.T) {
	s, _, subject := newSubscriptions(t)
	for value, advice := range map[string]string{
		`gold`:             "a text needs its quotes",
		`2030-01-31`:       "a text needs its quotes",
		`"gold",`:          "remove the comma",
		"7,\n":             "remove the comma",
		`{"plan":"gold",}`: "extra comma",
		`[1,]`:             "extra comma",
	} {
		s.input = value
		assert.Contains(t, s.run(2, "signal -name plan -value - -reason phoned"+subject), advice, value)
	}
}

func TestValueIsReadRightOrRefusedForItsEncoding(t *testing.T) {
	const value = `"Königstraße"`
	encode := func(e encoding.Encoding, text string) string {
		encoded, err := e.NewEncoder().String(text)
		require.NoError(t, err)
		return encoded
	}
	s, app, subject := newSubscriptions(t)
	withoutMark := unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)
	for _, refused := range []string{encode(charmap.Windows1252, value), encode(withoutMark, value), encode(withoutMark, "7")} {
		s.input = refused
		for _, line := range []string{"signal -name plan -value ", "outcome -step wait -result "} {
			for _, source := range []string{"-", refused} {
				assert.Contains(t, s.run(2, line+source+" -reason phoned"+subject), "is not encoded in UTF-8", line+source)
			}
		}
	}
	assert.NotContains(t, s.run(0, "acts"), "phoned")

	for i, e := range []encoding.Encoding{
		unicode.UTF8, unicode.UTF8BOM,
		unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	} {
		plan := fmt.Sprint("Königstraße 🏠 \ufffd ", i)
		s.input = encode(e, `"`+plan+"\"\r\n")
		s.run(0, "signal -name plan -value - -reason phoned"+subject)
		app.Work(t)
		assert.Contains(t, s.run(0, "show -payload"+subject), "on "+plan)
	}
}

func TestDismissSaysThatItDeletes(t *testing.T) {
	s, app, subject := newSubscriptions(t)
	app.Send(t, "plna", "gold")
	app.Send(t, "plan", "basic", "basic")
	assert.Regexp(t, `(?s)to delete its overlooked signals.*plna +- +unread +carried over, overlooked`, s.run(0, "show sub-1"))
	assert.Contains(t, s.run(0, "status"), "to delete its overlooked signals")
	assert.Contains(t, s.run(0, "dismiss -dry-run -reason typo"+subject), "its overlooked signals deleted")
	assert.Contains(t, s.run(0, "dismiss -all -dry-run -reason typo"), "deletes the overlooked signals of 1 unfinished flow")
	assert.Contains(t, s.run(0, "dismiss -all -reason typo"), "1 done")
	assert.NotContains(t, s.run(0, "show sub-1"), "plna")
}

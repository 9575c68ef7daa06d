package failurelog_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/failurelog"
)

func minute(n int) time.Time { return time.Date(2026, 3, 1, 12, n, 0, 0, time.UTC) }

func TestEqualErrorsInARowAreOneFailure(t *testing.T) {
	var log failurelog.Log
	for n, text := range []string{"timeout", "timeout", "timeout", "refused", "timeout"} {
		log = log.With(text, minute(n))
	}
	assert.Equal(t, []failurelog.Failure{
		{Error: "timeout", At: minute(2), Repeats: 2, FirstAt: minute(0)},
		{Error: "refused", At: minute(3)},
		{Error: "timeout", At: minute(4)},
	}, log.Failures())
}

func TestAHandlersErrorIsNoLostLeaseWhateverItSays(t *testing.T) {
	log := failurelog.Log("").With(failurelog.LostLease, minute(0)).WithLostLease(2, minute(1))
	assert.False(t, log.EndsWithLosses())
	assert.True(t, log.WithLostLease(3, minute(2)).EndsWithLosses())
}

func TestTheOldestFailuresMakeRoom(t *testing.T) {
	var log failurelog.Log
	for n := range 25 {
		log = log.With(fmt.Sprint("error ", n), minute(n))
	}
	failures := log.Failures()
	require.Len(t, failures, failurelog.MaxFailures)
	assert.Equal(t, "error 15", failures[0].Error)
	assert.Equal(t, "error 24", failures[failurelog.MaxFailures-1].Error)
}

func TestLongErrorsLeaveTheLogSmall(t *testing.T) {
	for _, filler := range []string{"x", "\x01", "<", "\xff"} {
		var log failurelog.Log
		for n := range 25 {
			log = log.With(fmt.Sprint("send ", strings.Repeat(filler+" ", 5000), ": cause ", n), minute(n))
			require.LessOrEqual(t, len(log), 4<<10)
		}
		failures := log.Failures()
		assert.Regexp(t, `^send .* … .*: cause 24$`, failures[len(failures)-1].Error)
	}
}

func TestALogIsAnArrayInsideOtherJSON(t *testing.T) {
	type acts struct {
		Failures failurelog.Log `json:",omitzero"`
	}
	stored := acts{failurelog.Log("").With("timeout", minute(0))}
	encoded, err := json.Marshal(stored)
	require.NoError(t, err)
	assert.JSONEq(t, `{"Failures": [{"error": "timeout", "at": "2026-03-01T12:00:00Z"}]}`, string(encoded))

	var read acts
	require.NoError(t, json.Unmarshal(encoded, &read))
	assert.Equal(t, stored, read)
}

func TestADamagedLogBeginsAnew(t *testing.T) {
	assert.Equal(t, []failurelog.Failure{{Error: "timeout", At: minute(0)}}, failurelog.Log(`{"a":1}`).With("timeout", minute(0)).Failures())
}

func TestEarlierErrorsAreShortenedBeforeAnyIsDropped(t *testing.T) {
	for _, filler := range []string{"x", "<td>&", `"ü"`, "<hr>\r\n"} {
		var log failurelog.Log
		for n := range 25 {
			text := fmt.Sprint("send ", strings.Repeat(filler, 5000), ": cause ", n)
			log = log.With(text, minute(n)).With(text, minute(n))
		}
		failures := log.Failures()
		require.Len(t, failures, failurelog.MaxFailures, filler)
		for n, f := range failures {
			assert.Regexp(t, fmt.Sprintf(`(?s)^send .*: cause %d$`, 15+n), f.Error)
			assert.Equal(t, 1, f.Repeats)
		}
		assert.LessOrEqual(t, len(failurelog.Marshal([]failurelog.Log{log})), 4<<10+len("[]"), "it does not grow inside other JSON")
	}
}

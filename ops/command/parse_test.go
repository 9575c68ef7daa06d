package command

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestArgumentsLoseWhatWindowsHasAdded(t *testing.T) {
	for typed, want := range map[string]string{
		"retry \ufeffjob/8f0c\r \r job/91aa\r": "retry job/8f0c job/91aa",
		"status\r":                             "status",
		"pause -tenant=eu\r mail\r":            "pause -tenant=eu mail",
		"signal -id 7\r job/8f0c":              "signal -id 7 job/8f0c",
		"erase message/pay/1%0D\r":             "erase message/pay/1%0D",

		// An empty argument is refused. Without it, these would mean all jobs, or take the job as the reason.
		"retry -all \r":             "retry -all ",
		"retry -reason \r job/8f0c": "retry -reason  job/8f0c",

		"erase -id 7\r":                   "erase -id 7\r",
		"erase -data-subject=\ufeffann\r": "erase -data-subject=\ufeffann\r",
	} {
		assert.Equal(t, strings.Split(want, " "), cleanArguments(strings.Split(typed, " ")), "%q", typed)
	}
}

func TestValueLosesWhatAnEditorHasAdded(t *testing.T) {
	const saved, want = "\ufeff{\r\n\"note\": \"a\\r\\n\"}\r\n", "{\n\"note\": \"a\\r\\n\"}"
	for _, value := range []string{saved, standardInput} {
		c := &call{in: strings.NewReader(saved)}
		assert.NoError(t, c.readValue(&value, "value"))
		assert.Equal(t, want, value)
	}
}

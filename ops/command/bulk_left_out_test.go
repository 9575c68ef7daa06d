package command_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRunAllThatLeavesEverythingOutExitsWithOne(t *testing.T) {
	s := newServer(t)
	s.startTrials("1")

	assert.Contains(t, s.run(1, "run -reason r -all flow:trial"), "-state sleeping")
	assert.Contains(t, s.run(1, "run -reason r -all -json flow:trial"), `"left_out":{"sleeping":1}`)
	s.run(0, "run -reason r -dry-run flow:trial")
	s.run(0, "run -reason r -all -state sleeping flow:trial")
	assert.Contains(t, s.run(0, "run -reason r -all flow:trial"), "0 records", "nothing waits, and nothing is left out")
}

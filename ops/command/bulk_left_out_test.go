package command_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestRunAllThatLeavesEverythingOutExitsWithOne(t *testing.T) {
	s := newServer(t)
	s.attempt(func(ctx context.Context, db *memory.Store, c occurrence.Claimed) error {
		return occurrence.Sleep(ctx, db, c, "free", 14*24*time.Hour)
	}, "1")

	assert.Contains(t, s.run(1, "run -reason r -all bill"), "-state sleeping")
	assert.Contains(t, s.run(1, "run -reason r -all -json bill"), `"left_out":{"sleeping":1}`)
	s.run(0, "run -reason r -dry-run bill")
	s.run(0, "run -reason r -all -state sleeping bill")
	assert.Contains(t, s.run(0, "run -reason r -all bill"), "0 records", "nothing waits, and nothing is left out")
}

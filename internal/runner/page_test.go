package runner_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
)

// Without a store, the sizer's target is 50 ms.
func TestPageSizeFollowsTheFunction(t *testing.T) {
	for name, c := range map[string]struct {
		perCall, perItem time.Duration
		want             int
	}{
		"fast":                    {0, time.Microsecond, runner.MaxPageItems},
		"slow for each item":      {0, 5 * time.Millisecond, 10},
		"slow for each call":      {100 * time.Millisecond, 0, runner.MaxPageItems},
		"slower than the timeout": {0, 2 * time.Second, 1},
	} {
		sizer := runner.NewPageSizer(nil, time.Minute)
		for range 30 {
			items := sizer.Limit()
			sizer.Record(items, c.perCall+time.Duration(items)*c.perItem)
		}
		assert.Equal(t, c.want, sizer.Limit(), name)
	}
}

func TestLightLoadKeepsThePageSize(t *testing.T) {
	sizer := runner.NewPageSizer(nil, time.Minute)
	before := sizer.Limit()
	for range 30 {
		sizer.Record(1, time.Millisecond)
	}
	assert.Equal(t, before, sizer.Limit())
	sizer.RecordFailure(before)
	assert.Equal(t, before/2, sizer.Limit())
}

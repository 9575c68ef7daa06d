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

func TestRecurringFailuresLeaveMostItemsInPages(t *testing.T) {
	for name, fails := range map[string]func(first, items int) bool{
		"above 25 items":   func(_, items int) bool { return items > 25 },
		"above 500 items":  func(_, items int) bool { return items > 500 },
		"one item in 1000": func(first, items int) bool { return first/1000 != (first+items)/1000 },
	} {
		sizer := runner.NewPageSizer(nil, time.Minute)
		done, commits := 0, 0
		for done < 50_000 {
			items := sizer.Limit()
			pages := 1
			if fails(done, items) {
				sizer.RecordFailure(items)
				pages = items
			}
			for range pages {
				sizer.Record(items/pages, time.Microsecond)
			}
			commits += pages
			done += items
		}
		assert.Less(t, float64(commits)/float64(done), 0.15, name)

		for range 200 {
			sizer.Record(sizer.Limit(), time.Microsecond)
		}
		assert.Equal(t, runner.MaxPageItems, sizer.Limit(), "%s: after the failures have ended", name)
	}
}

func TestOneFastCallDoesNotHideAFixedCost(t *testing.T) {
	sizer := runner.NewPageSizer(nil, time.Minute)
	sizer.Record(1, time.Microsecond)
	for range 30 {
		sizer.Record(sizer.Limit(), 100*time.Millisecond)
	}
	assert.Equal(t, runner.MaxPageItems, sizer.Limit())
}

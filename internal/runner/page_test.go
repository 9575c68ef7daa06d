package runner_test

import (
	"log/slog"
	"strings"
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
		sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.DiscardHandler))
		for range 30 {
			items := sizer.Limit()
			sizer.Record(t.Context(), items, c.perCall+time.Duration(items)*c.perItem)
		}
		assert.Equal(t, c.want, sizer.Limit(), name)
	}
}

func TestLightLoadKeepsThePageSize(t *testing.T) {
	sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.DiscardHandler))
	before := sizer.Limit()
	for range 30 {
		sizer.Record(t.Context(), 1, time.Millisecond)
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
		sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.DiscardHandler))
		done, commits := 0, 0
		for done < 50_000 {
			items := sizer.Limit()
			pages := 1
			if fails(done, items) {
				sizer.RecordFailure(items)
				pages = items
			}
			for range pages {
				sizer.Record(t.Context(), items/pages, time.Microsecond)
			}
			commits += pages
			done += items
		}
		assert.Less(t, float64(commits)/float64(done), 0.15, name)

		for range 200 {
			sizer.Record(t.Context(), sizer.Limit(), time.Microsecond)
		}
		assert.Equal(t, runner.MaxPageItems, sizer.Limit(), "%s: after the failures have ended", name)
	}
}

func TestOneFastCallDoesNotHideAFixedCost(t *testing.T) {
	sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.DiscardHandler))
	sizer.Record(t.Context(), 1, time.Microsecond)
	for range 30 {
		sizer.Record(t.Context(), sizer.Limit(), 100*time.Millisecond)
	}
	assert.Equal(t, runner.MaxPageItems, sizer.Limit())
}

// runPages handles items as a read model does: a page of several that outlasts the time limit is repeated in pages of
// one. It returns the number of successful and of failed pages.
func runPages(t *testing.T, sizer *runner.PageSizer, count int, perCall, perItem time.Duration) (pages, failed int) {
	for count > 0 {
		items := min(sizer.Limit(), count)
		count -= items
		if took := perCall + time.Duration(items)*perItem; items == 1 || took < sizer.Timeout() {
			sizer.Record(t.Context(), items, took)
			pages++
			continue
		}
		sizer.RecordFailure(items)
		failed++
		for range items {
			sizer.Record(t.Context(), 1, perCall+perItem)
			pages++
		}
	}
	return pages, failed
}

func TestFixedCostKeepsLargePagesUpToTheTimeLimit(t *testing.T) {
	for perCall := 50 * time.Millisecond; perCall < time.Second; perCall += 50 * time.Millisecond {
		var log strings.Builder
		sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.NewTextHandler(&log, nil)))
		pages, failed := runPages(t, sizer, 10_000, perCall, 10*time.Microsecond)
		assert.Less(t, pages, 50, perCall)
		assert.Zero(t, failed, perCall)
		assert.Empty(t, log.String(), perCall)
	}
}

func TestPagesOfOneItemAreLoggedOnceAndSeldomFail(t *testing.T) {
	for name, c := range map[string]struct{ perCall, perItem time.Duration }{
		"a call outlasts the limit":   {1100 * time.Millisecond, 0},
		"two items outlast the limit": {0, 600 * time.Millisecond},
	} {
		var log strings.Builder
		sizer := runner.NewPageSizer(nil, time.Minute, slog.New(slog.NewTextHandler(&log, nil)))
		runPages(t, sizer, 1000, 0, time.Microsecond) // the user's table is still small
		_, failed := runPages(t, sizer, 5000, c.perCall, c.perItem)
		assert.Less(t, failed, 5000/25, name)
		assert.Equal(t, 1, strings.Count(log.String(), "level=WARN"), "%s: %s", name, &log)
		assert.Contains(t, log.String(), "a page of several may take 1s", name)

		runPages(t, sizer, 50_000, 100*time.Millisecond, 0)
		assert.Equal(t, runner.MaxPageItems, sizer.Limit(), "%s: after the function has become faster", name)
	}
}

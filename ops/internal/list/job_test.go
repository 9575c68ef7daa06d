package list

import (
	"context"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// endedFlows lists 30,000 flows, of which those from firstFailed to just before endOfFailed have failed.
type endedFlows struct {
	inspect.Reader
	firstFailed, endOfFailed int
	read                     int
}

func (e *endedFlows) ListJobs(_ context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	const flows = 30_000
	from, _ := strconv.Atoi(req.After)
	end := min(from+req.Limit, flows)
	page.Occurrences = make([]occurrence.Occurrence, end-from)
	for n := max(from, e.firstFailed); n < min(end, e.endOfFailed); n++ {
		page.Occurrences[n-from].Trigger = jobstep.FlowTrigger("checkout")
		page.Occurrences[n-from].LastError = "declined"
	}
	if end < flows {
		page.Next = strconv.Itoa(end)
	}
	e.read += end - from
	return page, nil
}

func newestFailed() model.Filter {
	return model.Filter{Kind: countersign.JobSubject, State: record.StateFailed, Newest: true, Limit: 50}
}

func TestFirstReadOfAPageReachesFailedFlows(t *testing.T) {
	for name, c := range map[string]struct {
		firstFailed, endOfFailed, want int
		next                           string
		maxRead                        int
	}{
		"all have failed":        {0, 30_000, 50, "50", 50},
		"a few, long ago":        {9_000, 9_003, 3, "10000", 11_000},
		"more than a page holds": {9_000, 9_060, 50, "9050", 20_000},
		"beyond the reach":       {20_000, 20_003, 0, "10000", 11_000},
	} {
		t.Run(name, func(t *testing.T) {
			flows := &endedFlows{firstFailed: c.firstFailed, endOfFailed: c.endOfFailed}
			req := inspect.ListJobs{Newest: true, Limit: 50}
			page, err := searchFailedFlows(t.Context(), flows, req, reachOf(req, newestFailed()))
			require.NoError(t, err)
			assert.Len(t, page.Occurrences, c.want)
			assert.Equal(t, c.next, page.Next)
			assert.LessOrEqual(t, flows.read, c.maxRead)
		})
	}
}

func TestEachPageOfFailedFlowsIsOneRead(t *testing.T) {
	flows := &endedFlows{}
	f := newestFailed()
	search := func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
		req := inspect.ListJobs{Newest: true, After: after, Limit: limit}
		page, err := searchFailedFlows(ctx, flows, req, reachOf(req, f))
		return nil, page.Next, err
	}
	parts := []part{{countersign.JobSubject, search}}
	for _, want := range []string{"job 10000", "job 20000", ""} {
		_, next, err := readParts(t.Context(), parts, f, 1)
		require.NoError(t, err)
		require.Equal(t, want, next)
		f.After = next
	}
}

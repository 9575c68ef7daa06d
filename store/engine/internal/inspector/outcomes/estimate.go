package outcomes

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// An estimate takes the first rows of a span as a sample, and extends their rate to the end of the span:
//
//  1. The unread rest of each range is cut at the borders of the period's cells. Each piece is a span, and gets a
//     sample. If there are too many, the strata take turns, and a span without a sample gets its stratum's average.
//  2. Work often comes in bursts, and a sample from a burst says nothing about the quiet time after it. So the
//     remaining rows go to the spans that could hide the most jobs. Each gives the second half of its unread time to a
//     new span, with a sample of its own. That finds the end of a burst by bisection.
//  3. Jobs that are committed together have the same time, so a short sample has no useful rate. Such a span is read
//     further instead. If its rows never get beyond one time, its count stays a lower bound.
//
// A sample misses rare failures among many flows, so an estimate of 0 does not mean that there are none. And there are
// rows to find only about a dozen bursts. With more of them, an estimate can be off by a factor of two or three.

const (
	// cells is prime, so that the samples don't all meet the same phase of a schedule that runs every few minutes.
	cells = 13

	minFirstSample = 10
	maxFirstSample = 150
	minLaterSample = 50
	minRoundRows   = 500 // limits the number of reads
	maxRounds      = 16

	// A sample has a useful rate if it lasts this long or has this many rows.
	steadyDuration = time.Second
	steadyRows     = 300
)

// A stratum is the spans of all tenants for one kind, phase and cell.
type stratum struct {
	trigger string
	phase   schema.Phase
	cell    int64
}

// An amount is a number of jobs, which can be an estimate.
type amount struct{ jobs, failedFlows float64 }

func (a amount) plus(other amount) amount {
	return amount{a.jobs + other.jobs, a.failedFlows + other.failedFlows}
}

func (a amount) times(factor float64) amount { return amount{a.jobs * factor, a.failedFlows * factor} }

// estimate is the last step of [Count].
func (c *counter) estimate(ctx context.Context, open []*span) error {
	var spans []*span
	for _, s := range open {
		spans = append(spans, c.cutIntoCells(s)...)
	}
	if len(spans) == 0 {
		return nil
	}
	spans = roundRobin(spans, c.stratumOf)
	allowance := max(c.rowsLeft(), 0) * 2 / 3
	limit := min(max(allowance/len(spans), minFirstSample), maxFirstSample)
	count := min(allowance/limit, len(spans))
	sampled := slices.Clone(spans[:count])
	if err := c.advance(ctx, sampled, limit); err != nil {
		return err
	}
	sampled, err := c.refine(ctx, sampled)
	if err != nil {
		return err
	}
	c.extrapolate(sampled, spans[count:])
	return nil
}

// cutIntoCells returns spans for the unread rest of a span.
func (c *counter) cutIntoCells(s *span) (pieces []*span) {
	for i := range int64(cells) {
		p := c.period.part(i, cells)
		if i == cells-1 {
			p.end = s.end
		}
		if p.end <= s.cursor.at {
			continue
		}
		piece := newSpan(s.dueRange, s.scope, p)
		if p.start <= s.cursor.at {
			piece.start = s.cursor.at
			piece.cursor = s.cursor
		}
		pieces = append(pieces, piece)
	}
	return pieces
}

func (c *counter) stratumOf(s *span) stratum {
	cell := int64(0)
	for cell < cells-1 && s.start >= c.period.part(cell, cells).end {
		cell++
	}
	return stratum{s.Trigger, s.phase, cell}
}

// refine spends the remaining rows, and returns the spans together with those that it has split off.
func (c *counter) refine(ctx context.Context, spans []*span) ([]*span, error) {
	for range maxRounds {
		open := openSpans(spans)
		allowance := min(max(c.rowsLeft()/4, minRoundRows), c.rowsLeft())
		if len(open) == 0 || allowance < minLaterSample {
			break
		}
		slices.SortStableFunc(open, func(a, b *span) int { return cmp.Compare(c.doubt(b), c.doubt(a)) })
		limit := max(allowance/len(open), minLaterSample)
		next := open[:min(allowance/limit, len(open))]
		for i, s := range next {
			if s.isSteady() && c.doubt(s) > float64(limit) {
				next[i] = s.split(c.unread(s))
				spans = append(spans, next[i])
			}
		}
		if err := c.advance(ctx, next, limit); err != nil {
			return nil, err
		}
	}
	return spans, nil
}

// unread returns the time of a span that is left to estimate.
func (c *counter) unread(s *span) period { return c.period.overlap(period{s.cursor.at, s.end}) }

// unreadJobs returns how many jobs a span still has, if they go on at the rate from a time to its cursor.
func (c *counter) unreadJobs(s *span, from int64) float64 {
	return float64(s.rows-s.rowsAtCursor) / float64(s.cursor.at-from) * float64(c.unread(s).length())
}

// doubt returns about how many jobs a span could hide. The time before its first row can be one of many pauses between
// batches, or the quiet before one long burst. So this is the geometric mean of the estimates with and without it.
func (c *counter) doubt(s *span) float64 {
	if !s.hasRate() {
		return math.Inf(1)
	}
	return math.Sqrt(c.unreadJobs(s, s.start) * c.unreadJobs(s, s.firstAt))
}

// hasRate reports whether the sample has jobs with different times.
func (s *span) hasRate() bool { return s.rows > s.rowsAtCursor }

func (s *span) isSteady() bool {
	return s.hasRate() && (s.rows >= steadyRows || s.cursor.at-s.firstAt >= steadyDuration.Microseconds())
}

// split ends the span in the middle of its unread time, and returns a span for the second half.
func (s *span) split(unread period) *span {
	middle := unread.start + (unread.length()+1)/2 // after the cursor
	second := newSpan(s.dueRange, s.scope, period{middle, s.end})
	s.end = middle
	return second
}

// extrapolate adds the estimates for what was not read to the counts.
func (c *counter) extrapolate(sampled, unsampled []*span) {
	type average struct {
		amount
		length    int64
		isPartial bool
	}
	averages := map[stratum]average{}
	for _, s := range sampled {
		sample := amount{float64(s.rows), float64(s.failedFlows)}
		a := averages[c.stratumOf(s)]
		a.amount = a.plus(sample)
		a.length += c.period.overlap(s.period).length()
		switch {
		case s.isDone:
		case s.hasRate():
			rest := sample.times(c.unreadJobs(s, s.start) / sample.jobs)
			a.amount = a.plus(rest)
			c.addEstimate(s, rest)
		default:
			a.isPartial = true
			c.markPartial(s)
		}
		averages[c.stratumOf(s)] = a
	}
	for _, s := range unsampled {
		a := averages[c.stratumOf(s)]
		if a.length > 0 {
			c.addEstimate(s, a.times(float64(c.unread(s).length())/float64(a.length)))
		}
		if a.length == 0 || a.isPartial {
			c.markPartial(s)
		}
	}
}

// addEstimate spreads jobs evenly over the unread time of a span.
func (c *counter) addEstimate(s *span, a amount) {
	counts := c.countsOf(s)
	c.spread(&counts[s.outcome()], c.unread(s), a.jobs-a.failedFlows)
	if s.hasFlowResults() {
		c.spread(&counts[inspect.Failed], c.unread(s), a.failedFlows)
	}
}

func (c *counter) spread(series *inspect.OutcomeSeries, over period, jobs float64) {
	series.IsEstimate = true
	for i := range series.Buckets {
		if shared := over.overlap(c.period.part(int64(i), inspect.OutcomeBuckets)).length(); shared > 0 {
			series.Buckets[i] += jobs * float64(shared) / float64(over.length())
		}
	}
}

func (c *counter) markPartial(s *span) {
	counts := c.countsOf(s)
	counts[s.outcome()].IsPartial = true
	if s.hasFlowResults() {
		counts[inspect.Failed].IsPartial = true
	}
}

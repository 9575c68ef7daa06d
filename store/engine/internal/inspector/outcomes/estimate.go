package outcomes

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// An estimate takes the first rows of a span as a sample, and extends their rate to the end of the span:
//
//  1. The unread rest of each range is cut at the borders of the period's cells. Each piece is a span, and gets a
//     sample. If there are too many, the strata take turns, and a span without a sample gets its stratum's average.
//     Tenants differ by orders of magnitude, so a stratum has only ranges of about the same size.
//  2. Work often comes in bursts, and a sample from a burst says nothing about the quiet time after it. So the
//     remaining rows go to the spans that could hide the most jobs. Each gives the second half of its unread time to a
//     new span, with a sample of its own. That finds the end of a burst by bisection.
//  3. Jobs that are committed together have the same time, so a short sample has no useful rate. Such a span is read
//     further instead. If its rows never get beyond one time, its count stays a lower bound.
//
// A sample misses rare failures among many flows, and the tenants of a stratum can differ. So each estimate comes with
// its variance. The variance assumes steady traffic, and there are rows to find only about a dozen bursts. With more of
// them, an estimate can be off by a factor of two or three.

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

	sizeFactor  = 8  // between one size class and the next
	unknownSize = -1 // the class of a range whose rows are all of one batch, which can have any size
)

// A stratum is the spans of all tenants for one kind, phase, cell and size class.
type stratum struct {
	trigger string
	phase   schema.Phase
	cell    int64
	size    int
}

// estimate is the last step of [Count].
func (c *counter) estimate(ctx context.Context, open []*span) error {
	var spans []*span
	for _, s := range open {
		spans = append(spans, c.cutIntoCells(s)...)
	}
	if len(spans) == 0 {
		return nil
	}
	// Without a shuffle, each cell would sample the same few tenants. The seed is fixed, so that estimates don't jump.
	rand.New(rand.NewPCG(0, 0)).Shuffle(len(spans), func(i, j int) { spans[i], spans[j] = spans[j], spans[i] })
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
		piece.size = c.sizeOf(s)
		if p.start <= s.cursor.at {
			piece.start = s.cursor.at
			piece.cursor = s.cursor
		}
		pieces = append(pieces, piece)
	}
	return pieces
}

// sizeOf returns the size class of a range, from the span with its first rows.
func (c *counter) sizeOf(s *span) int {
	var jobs float64
	switch {
	case s.hasRate():
		jobs = c.doubt(s)
	case s.rows == 1: // the time before the only row is a rough guess of the time between rows
		jobs = float64(c.unread(s).length()) / float64(s.firstAt-s.start+1)
	default:
		return unknownSize
	}
	return int(math.Log1p(jobs) / math.Log(sizeFactor))
}

func (c *counter) stratumOf(s *span) stratum {
	cell := int64(0)
	for cell < cells-1 && s.start >= c.period.part(cell, cells).end {
		cell++
	}
	return stratum{s.Trigger, s.phase, cell, s.size}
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
	second.size = s.size
	s.end = middle
	return second
}

// A guess is an estimated number of jobs, with its variance.
type guess struct{ jobs, variance float64 }

// extrapolate adds the estimates for what was not read to the counts.
func (c *counter) extrapolate(sampled, unsampled []*span) {
	lenders := map[stratum][]*span{}
	for _, s := range sampled {
		lenders[c.stratumOf(s)] = append(lenders[c.stratumOf(s)], s)
		switch {
		case s.isDone:
		case s.hasRate():
			for _, outcome := range s.outcomes() {
				c.addEstimate(s, outcome, c.restOf(s, outcome))
			}
		default:
			c.markPartial(s)
		}
	}
	borrowers := map[stratum][]*span{}
	var strata []stratum // in a fixed order, because the rounding of a sum depends on it
	for _, s := range unsampled {
		key := c.stratumOf(s)
		if borrowers[key] == nil {
			strata = append(strata, key)
		}
		borrowers[key] = append(borrowers[key], s)
	}
	for _, key := range strata {
		c.lend(lenders[key], borrowers[key])
	}
}

// restOf extends the sample of a span to its unread time. The variance counts one row more than the sample has, because
// a sample without a failure does not prove that there is none.
func (c *counter) restOf(s *span, outcome inspect.Outcome) guess {
	if s.isDone || !s.hasRate() {
		return guess{}
	}
	jobsPerRow := c.unreadJobs(s, s.start) / float64(s.rows)
	rows := float64(s.rowsWith(outcome))
	return guess{rows * jobsPerRow, (rows + 1) * square(jobsPerRow)}
}

// lend gives the spans of a stratum that have no sample the average of those that have one.
func (c *counter) lend(lenders, borrowers []*span) {
	var unread float64
	for _, s := range borrowers {
		unread += float64(c.unread(s).length())
	}
	canLend := len(lenders) > 0 && lenders[0].size != unknownSize && unread > 0
	lacksRate := func(s *span) bool { return !s.isDone && !s.hasRate() }
	if !canLend || slices.ContainsFunc(lenders, lacksRate) {
		for _, s := range borrowers {
			c.markPartial(s)
		}
	}
	if !canLend {
		return
	}
	for _, outcome := range lenders[0].outcomes() {
		all := c.averageOver(unread, lenders, outcome)
		for _, s := range borrowers {
			share := float64(c.unread(s).length()) / unread
			c.addEstimate(s, outcome, guess{all.jobs * share, all.variance * share})
			c.countsOf(s)[outcome].IsBorrowed = true
		}
	}
}

// averageOver returns the jobs that end in a length of time at the average rate of some spans. The variance comes from
// their deviations from that rate. A few spans can agree by chance, so it counts one more span, which deviates by the
// average and one job.
func (c *counter) averageOver(length float64, spans []*span, outcome inspect.Outcome) guess {
	jobsOf := func(s *span) float64 { return float64(s.rowsWith(outcome)) + c.restOf(s, outcome).jobs }
	lengthOf := func(s *span) float64 { return float64(c.period.overlap(s.period).length()) }
	var sampledJobs, sampledLength float64
	for _, s := range spans {
		sampledJobs += jobsOf(s)
		sampledLength += lengthOf(s)
	}
	if sampledLength == 0 { // the spans are after the period, where only cancelled jobs have their places
		return guess{}
	}
	squares := square(sampledJobs/float64(len(spans)) + 1)
	for _, s := range spans {
		squares += square(jobsOf(s) - sampledJobs*lengthOf(s)/sampledLength)
	}
	factor := length / sampledLength
	return guess{sampledJobs * factor, squares * square(factor)}
}

func square(x float64) float64 { return x * x }

// addEstimate spreads jobs evenly over the unread time of a span.
func (c *counter) addEstimate(s *span, outcome inspect.Outcome, g guess) {
	series := &c.countsOf(s)[outcome]
	series.IsEstimate = true
	series.Variance += g.variance
	unread := c.unread(s)
	for i := range series.Buckets {
		if shared := unread.overlap(c.period.part(int64(i), inspect.OutcomeBuckets)).length(); shared > 0 {
			series.Buckets[i] += g.jobs * float64(shared) / float64(unread.length())
		}
	}
}

func (c *counter) markPartial(s *span) {
	for _, outcome := range s.outcomes() {
		c.countsOf(s)[outcome].IsPartial = true
	}
}

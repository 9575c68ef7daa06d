package cost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

const (
	claimsOfTurn = 10
	jobsOfClaim  = 8
)

// A limitedShop is a queue whose trigger "call" has a limit of one job for each key.
type limitedShop struct {
	*testing.B
	db    *meteredDB
	store engine.Store

	took time.Duration // of the measured claims
	rows int64
}

func newLimitedShop(b *testing.B, backend string) *limitedShop {
	db := openMetered(b, backend)
	s := &limitedShop{B: b, db: db, store: db.newProcess()}
	registerTriggers(b, s.store, "call")
	return s
}

// add records the jobs with the ids from first to before end.
func (s *limitedShop) add(first, end int, keyOf func(i int) string) {
	records := jobsOf("call", first, end)
	for i := range records {
		records[i].LimitKey = keyOf(first + i)
	}
	require.NoError(s, record(s.Context(), s.store, tenant(0).Scope(), records...))
}

func (s *limitedShop) claim(most int) []occurrence.Claimed {
	limit := occurrence.LimitDefinition{Name: "host", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}
	claimed, err := s.store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.Scope{EventStore: shop.EventStore}, Worker: "worker", Max: most, Triggers: []string{"call"},
		Definitions: map[string]occurrence.Definition{"call": {}},
		Limits:      map[string][]occurrence.LimitDefinition{"call": {limit}},
	})
	require.NoError(s, err)
	require.Equal(s, most, len(claimed))
	return claimed
}

// turn measures some claims, and completes their jobs.
func (s *limitedShop) turn() {
	for range claimsOfTurn {
		var claimed []occurrence.Claimed
		began := time.Now()
		s.rows += s.db.costOf(func() { claimed = s.claim(jobsOfClaim) }).rows
		s.took += time.Since(began)
		for _, job := range claimed {
			require.NoError(s, errorOf(s.store.CompleteOccurrence(s.Context(), occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})))
		}
	}
}

// BenchmarkClaimUnderLimit compares a claim of 8 jobs beside 100,000 jobs behind a full key with one beside 1,000, and likewise with so
// many keys that have a job each. An iteration is ten claims of each side. The jobs suffice for ten iterations.
func BenchmarkClaimUnderLimit(b *testing.B) {
	const fewJobs = 1_000
	manyJobs := 100_000
	if testing.Short() {
		manyJobs = 2_000
	}
	fill := map[string]func(s *limitedShop, n int){
		"backlog": func(s *limitedShop, n int) {
			s.add(0, n, func(int) string { return "full" })
			s.claim(1)
			s.add(n, n+fewJobs, func(i int) string { return fmt.Sprint("free-", i%jobsOfClaim) })
		},
		"keys": func(s *limitedShop, n int) { s.add(0, n, func(i int) string { return fmt.Sprint("key-", i) }) },
	}
	for _, backend := range allBackends {
		for _, name := range []string{"backlog", "keys"} {
			b.Run(backend+"/"+name, func(b *testing.B) {
				few := newLimitedShop(b, backend)
				many := newLimitedShop(b, backend)
				fill[name](few, fewJobs)
				fill[name](many, manyJobs)
				for _, s := range []*limitedShop{few, many} {
					s.turn() // it stores the limit, and prepares the statements
					s.took = 0
					s.rows = 0
				}
				for b.Loop() {
					few.turn()
					many.turn()
				}
				b.ReportMetric(0, "ns/op") // it would count both sides
				b.ReportMetric(float64(many.rows)/float64(few.rows), "x-rows")
				b.ReportMetric(many.took.Seconds()/few.took.Seconds(), "x-time")
				b.ReportMetric(float64(many.rows)/float64(claimsOfTurn*b.N), "rows/claim")
				b.ReportMetric(1000*many.took.Seconds()/float64(claimsOfTurn*b.N), "ms/claim")
			})
		}
	}
}

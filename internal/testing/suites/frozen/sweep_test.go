package frozen_test

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
)

var (
	seed     = flag.Uint64("seed", 1, "chooses the sample")
	selected = flag.String("operations", "", "a regular expression for the names of the operations")
	maxSites = flag.Int("sites", 12, "how many trials run at a time on each backend in the whole sweep")
)

const (
	sampledOperations = 3
	sampleSites       = 2
	// operationsOfAVariant is the size of the thorough sample for PgBouncer and a standby, where the statements are
	// those of plain Postgres.
	operationsOfAVariant = 12

	// crowdedSlack is what the sample adds to each bound. A limit of 30 seconds still fails.
	crowdedSlack = 20 * time.Second
	// attempts is how often a trial may be too slow. A fault makes it so each time, and a busy machine seldom does.
	attempts = 3
	// mongoPatience is above the minute after which MongoDB ends any transaction.
	mongoPatience = 2 * time.Minute
	// serverLimit is the idle limit of the database for the operations that need one.
	serverLimit = 3 * time.Second
)

func TestPostgres(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	server := serverenv.Postgres.Address(t)
	sweepPostgres(t, server, server, pgx.QueryExecModeCacheStatement, chooseOperations(t, math.MaxInt))
}

func TestPgBouncer(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	server, pooler := serverenv.Postgres.Address(t), serverenv.PgBouncer.Address(t)
	sweepPostgres(t, server, pooler, pgx.QueryExecModeCacheDescribe, chooseOperations(t, operationsOfAVariant))
}

func TestClusterWithStandby(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	primary := clusters.StartPostgres(t).Primary.DSN()
	sweepPostgres(t, primary, primary, pgx.QueryExecModeCacheStatement, chooseOperations(t, operationsOfAVariant))
}

func TestMongo(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	uri := serverenv.Mongo.Address(t)
	s := sweep{t: t, newSite: func() site { return newMongoSite(t, uri) }}
	s.run(chooseOperations(t, math.MaxInt))
}

// sweepPostgres creates its databases on server, and lets the pods connect through an address.
func sweepPostgres(t *testing.T, server, through string, mode pgx.QueryExecMode, chosen []operation) {
	byLimit := map[time.Duration][]operation{}
	for _, op := range chosen {
		if op.needsServerLimit {
			byLimit[serverLimit] = append(byLimit[serverLimit], op)
		} else {
			byLimit[0] = append(byLimit[0], op)
		}
	}
	for limit, operations := range byLimit {
		t.Run(fmt.Sprint("server's limit ", limit), func(t *testing.T) {
			dsn := newDatabase(t, server, through, limit)
			s := sweep{t: t, hasBounds: true, newSite: func() site { return newPostgresSite(t, dsn, mode) }}
			s.run(operations)
		})
	}
}

func allOperations() []operation {
	return slices.Concat(runners, ownerOperations, eventOperations, jobOperations, messageOperations)
}

// chooseOperations returns a sample, which has thoroughSize operations in make thorough. With the flag -operations, it
// returns all that match. A sample always has an append and a transactional observer, which stand for the two kinds of
// limit, and gives each test other operations besides.
func chooseOperations(t *testing.T, thoroughSize int) []operation {
	pattern := regexp.MustCompile(*selected)
	all := slices.DeleteFunc(allOperations(), func(op operation) bool { return !pattern.MatchString(op.name) })
	if *selected != "" {
		return all
	}
	size := sampledOperations
	if tier.IsThorough() {
		size = thoroughSize
	}
	t.Log("seed", *seed)
	var sample, rest []operation
	for _, op := range all {
		if op.name == "AppendEvents" || op.name == "eventlog.NewTxObserver" {
			sample = append(sample, op)
		} else {
			rest = append(rest, op)
		}
	}
	newRandom(t).Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return append(sample, rest[:min(len(rest), size-len(sample))]...)
}

func newRandom(t *testing.T) *rand.Rand { return rand.New(rand.NewPCG(*seed, uint64(len(t.Name())))) }

// A sweep runs the trials of one backend.
type sweep struct {
	t         *testing.T
	newSite   func() site
	hasBounds bool // otherwise the times are only logged
	sites     []site
}

// run counts the round trips of each operation, and then freezes a pod before each of them.
func (s *sweep) run(operations []operation) {
	var rehearsals []trial
	for _, op := range operations {
		rehearsals = append(rehearsals, trial{operation: op})
		if !op.isRunner {
			rehearsals = append(rehearsals, trial{operation: op, isWarm: true})
		}
	}
	sites := sampleSites
	if tier.IsThorough() {
		sites = *maxSites
	}
	for range min(sites, 2*len(rehearsals)) {
		s.sites = append(s.sites, s.newSite())
	}
	var trials []trial
	random := newRandom(s.t)
	for i, o := range s.runAll(rehearsals) {
		tr := rehearsals[i]
		tr.usualTime = o.firstTook
		for _, tr.roundTrip = range chooseRoundTrips(random, tr, o.roundTrips) {
			trials = append(trials, tr)
		}
	}
	s.report(trials, s.runAll(trials))
}

// chooseRoundTrips returns all numbers up to count in the whole sweep. The sample has the last round trip of a request,
// when it holds all its locks, and the middle one, because a rehearsal on a new store can count more than a trial
// makes. A runner commits somewhere in the second half of its round trips.
func chooseRoundTrips(random *rand.Rand, tr trial, count int) (numbers []int) {
	for n := 1; n <= count; n++ {
		numbers = append(numbers, n)
	}
	switch {
	case tier.IsThorough() || count == 0:
		return numbers
	case !tr.isRunner:
		return slices.Compact([]int{(count + 1) / 2, count})
	}
	numbers = numbers[count/2:]
	random.Shuffle(len(numbers), func(i, j int) { numbers[i], numbers[j] = numbers[j], numbers[i] })
	return numbers[:min(len(numbers), 4)]
}

// runAll returns the outcomes of trials, in the same order. A trial that a slow machine may have spoilt is repeated
// after all others, when fewer are running.
func (s *sweep) runAll(trials []trial) []outcome {
	outcomes := make([]outcome, len(trials))
	isSettled := make([]bool, len(trials))
	for attempt := 1; attempt <= attempts; attempt++ {
		s.onAllSites(len(trials), func(i int, at site) {
			if isSettled[i] {
				return
			}
			o, err := s.runOnce(trials[i], at)
			switch {
			case err == nil:
				outcomes[i] = o
				s.t.Logf("%v: %v", trials[i], o)
			case errors.Is(err, errWrongBooks) || attempt == attempts:
				s.t.Errorf("%v: %v", trials[i], err)
			default:
				s.t.Logf("%v is repeated: %v", trials[i], err)
				return
			}
			isSettled[i] = true
		})
	}
	return outcomes
}

// onAllSites calls run for each number below count, on whichever site is free.
func (s *sweep) onAllSites(count int, run func(i int, at site)) {
	next := make(chan int, count)
	for i := range count {
		next <- i
	}
	close(next)
	var running sync.WaitGroup
	for _, at := range s.sites {
		running.Go(func() {
			for i := range next {
				run(i, at)
			}
		})
	}
	running.Wait()
}

func (s *sweep) runOnce(tr trial, at site) (outcome, error) {
	if !s.hasBounds {
		return tr.run(s.t.Context(), at, mongoPatience)
	}
	bound := cmp.Or(tr.bound, ownBound)
	o, err := tr.run(s.t.Context(), at, bound+crowdedSlack)
	switch {
	case err != nil || !o.hasFrozen || !tier.IsThorough():
		return o, err
	case o.failure != nil:
		return o, fmt.Errorf("a request of the second pod has failed: %w", o.failure)
	case o.waited > bound+tr.usualTime:
		return o, fmt.Errorf("the second pod took %v, and its bound is %v besides %v", o.waited, bound, tr.usualTime)
	}
	return o, nil
}

// report logs the longest wait of each operation. trials has those of an operation next to each other.
func (s *sweep) report(trials []trial, outcomes []outcome) {
	total := 0
	for i := 0; i < len(trials); {
		name := trials[i].name
		var longest time.Duration
		var freezes, failures int
		for ; i < len(trials) && trials[i].name == name; i++ {
			if o := outcomes[i]; o.hasFrozen {
				freezes++
				longest = max(longest, o.waited)
				failures += oneIf(o.failure != nil)
			}
		}
		s.t.Logf("%-32s %3d freezes, %3d with a failed request, longest wait %.1f s", name, freezes, failures, longest.Seconds())
		total += freezes
	}
	s.t.Logf("%d freezes in %d trials", total, len(trials))
	assert.Positive(s.t, total, "no pod was frozen")
}

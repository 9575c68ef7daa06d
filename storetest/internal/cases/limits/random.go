package limits

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	stepsOfRound    = 20
	roundsOfHistory = 10
)

// A history draws the steps of a world.
type history struct {
	*world
	dice *rand.Rand

	canOperate, canConfigure bool
}

func runRandomHistories(t suite.T, h suite.Harness) {
	seed := suite.NewSeed(t)
	for n, rounds := 0, h.LimitRounds(3*roundsOfHistory); rounds > 0; n, rounds = n+1, rounds-roundsOfHistory {
		r := &history{dice: suite.NewRand(seed, n)}
		r.world = newWorld(t, h, r.drawLimits())
		r.canOperate = r.CanTest(suite.NeedQueueOperations)
		r.canConfigure = r.CanTest(suite.NeedLimitKeys)
		r.deploy(r.limits)
		r.recordSome() // operators know an event store by its queues
		for range stepsOfRound * min(rounds, roundsOfHistory) {
			r.step()
		}
		r.drain(r.request(allQueues, plenty))
		r.must("close", r.DB.Close())
	}
}

func pick[T any](r *history, choices ...T) T { return choices[r.dice.IntN(len(choices))] }

func (r *history) drawLimits() deployment {
	provider, rate := concurrent("provider", pick(r, 1, 2, 4)), metered("rate", 3)
	endpoint := perKey(metered("endpoint", 4))
	endpoint.Concurrency = pick(r, 1, 2)
	return deployment{
		"a": {endpoint},
		"b": pick(r, []occurrence.LimitDefinition{provider, endpoint}, []occurrence.LimitDefinition{provider, rate}),
		"c": pick(r, nil, []occurrence.LimitDefinition{provider}, []occurrence.LimitDefinition{rate, endpoint, provider}),
	}
}

func (r *history) drawQueue() countersign.Scope { return pick(r, north, north, south, application) }

func (r *history) step() {
	switch n := r.dice.IntN(100); {
	case n < 15:
		r.recordSome()
	case n < 50:
		r.claimSome()
	case n < 80:
		r.useLease()
	case n < 90:
		r.pass(pick(r, time.Second, 10*time.Second, 10*time.Second, 70*time.Second, leaseLength))
	case n < 92 && r.canOverride():
		r.override(pick(r, counter{limit: "provider"}, counter{limit: "endpoint"}, counter{"endpoint", "k"}), pick(r, 0, 1, 3))
	case n < 94:
		r.deploy(r.drawLimits())
	case n < 96 && r.canConfigure:
		r.configure(counter{"endpoint", pick(r, "k", north.Namespace)}, pick(r, 0, 1, 3))
	case r.canOperate:
		r.operate()
	}
}

func (r *history) recordSome() {
	records := make([]occurrence.Record, pick(r, 1, 2, 4))
	for i := range records {
		records[i] = occurrence.Record{
			Trigger: pick(r, "a", "a", "b", "c"), IdempotencyID: fmt.Sprint(len(r.jobs) + i), LimitKey: pick(r, "", "k", "k", "l", north.Namespace),
			Priority: pick(r, 0, 0, 0, 1, -1), OrderKey: pick(r, "", "", "", "order"), Delay: pick(r, 0, 0, 0, 10*time.Second),
		}
		records[i] = r.Met.Fit(records[i])
	}
	r.recordAll(r.drawQueue(), records)
}

// claimSome also checks that no job of a higher priority is left that could start. With partitions, that holds only for a claim in
// one queue.
func (r *history) claimSome() {
	req := r.request(pick(r, allQueues, allQueues, r.drawQueue()), pick(r, 1, 1, 2, 50), pick(r, nil, nil, []string{"a"}, []string{"b", "c"})...)
	req.Lease = pick(r, leaseLength, 10*time.Second)
	if r.dice.IntN(4) == 0 {
		req = withoutLimits(req)
	}
	started := r.claim(req)
	if req.Scope == allQueues && r.hasPartitions() {
		return
	}
	for _, left := range r.startable(req, r.now()) {
		if i := slices.IndexFunc(started, func(j *job) bool { return j.Priority < left.Priority }); i >= 0 {
			r.failf("job %s has started, and job %s of a higher priority could have", started[i].name, left.name)
		}
	}
}

// drawJob returns nil if no job fits.
func (r *history) drawJob(fits func(*job) bool) *job {
	fitting := slices.DeleteFunc(slices.Clone(r.jobs), func(j *job) bool { return !fits(j) })
	if len(fitting) == 0 {
		return nil
	}
	return pick(r, fitting...)
}

// useLease acts as the worker of a job, which may be late.
func (r *history) useLease() {
	j := r.drawJob(func(j *job) bool { return j.isClaimed })
	if j == nil {
		return
	}
	delay := pick(r, time.Second, 10*time.Second, 80*time.Second)
	limits := r.limits[j.kind()]
	switch verb := pick(r, "renew", "renew", "renew", "complete", "complete", "fail", "release", "throttle", "quarantine"); {
	case verb == "renew":
		r.renew(j)
	case verb == "fail":
		r.fail(j, delay)
	case verb == "release":
		r.release(j, pick(r, 0, delay), noLimit)
	case verb == "throttle" && len(limits) > 0:
		r.release(j, delay, pick(r, limits...))
	case verb == "quarantine" && r.Met[suite.NeedGivingUp] && j.Trigger == j.kind() && j.OrderKey == "": // the books don't know the order of compensations
		r.quarantine(j)
	default:
		r.complete(j)
	}
}

func (r *history) operate() {
	wantsClaimed := pick(r, true, true, false)
	j := r.drawJob(func(j *job) bool { return !j.isFinished && j.isClaimed == wantsClaimed })
	switch {
	case j == nil:
	case j.isClaimed && r.dice.IntN(4) == 0:
		r.expire(j.lease.Worker)
	default:
		r.cancel(j)
	}
}

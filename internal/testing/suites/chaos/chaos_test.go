package chaos

import (
	"flag"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
)

var (
	longMessages = flag.Int("messages", 1000, "how many messages the long form has at least")
	hasAllFaults = flag.Bool("all-faults", false, "give the long form every fault on both clusters, which takes more than ten minutes")
	logsErrors   = flag.Bool("errors", false, "log each error that passes, instead of only counting it")
)

// A form is the size of a run.
type form struct {
	settings       clusters.Settings
	messages       int           // at least; the load goes on until the last fault is over
	messageCallers int           // of each service
	jobEvery       int           // one of so many messages has a follow-up job
	pause          time.Duration // of the other callers, between faults
	lease          time.Duration // of all runners; 0 is their default
	attempts       int
	backoff        func(attempt int) time.Duration // of jobs; nil is the default
}

// inEachForm runs the short form, and in make thorough also the long one.
func inEachForm(t *testing.T, test func(t *testing.T, f form)) {
	t.Run("short", func(t *testing.T) {
		// A slow machine loses short leases, and each loss costs an attempt.
		test(t, form{
			settings:       clusters.Settings{Proxies: true},
			messageCallers: 1, jobEvery: 1, lease: 10 * time.Second, attempts: 100,
			backoff: func(int) time.Duration { return time.Second },
		})
	})
	t.Run("long", func(t *testing.T) {
		tier.Thorough(t)
		test(t, form{
			settings: clusters.Settings{Proxies: true, DefaultTimeouts: true},
			messages: *longMessages, messageCallers: 32, jobEvery: 50, pause: 15 * time.Second, attempts: occurrence.DefaultAttemptLimit,
		})
	})
}

func (f form) isLong() bool           { return f.settings.DefaultTimeouts }
func (f form) hasJob(number int) bool { return number%f.jobEvery == 0 }

func TestClusterOfThreeNodesLosesNothing(t *testing.T) { inEachForm(t, failReplicaSet) }

func failReplicaSet(t *testing.T, f form) {
	set := clusters.StartReplicaSetWith(t, f.settings)
	all := target{name: "replica set", set: set, holds: func(string) bool { return true }}
	l := startLoad(t, f, set.URI(), set.URI())
	if f.isLong() && !*hasAllFaults {
		l.runThrough(isolatePrimary(all)) // the shards have the other kinds of faults
		return
	}
	l.runThrough(stepDown(all), killPrimary(all), freezePrimary(all), isolatePrimary(all))
}

// runThrough spreads the steps over the messages, and checks the result. Work of every kind is done
// before and after each step.
func (l *load) runThrough(steps ...step) {
	l.t.Helper()
	defer l.logComplaints()
	began := time.Now()
	for i, s := range steps {
		l.awaitMessages(l.form.messages * i * i / (len(steps) * len(steps))) // early steps move fewer documents
		l.isRushing.Store(true)
		l.awaitEveryKind()
		l.takeSlowest()
		l.t.Logf("%v, %d messages: %s", time.Since(began).Round(time.Second), l.progressSoFar()[messages], s.name)
		report := s.take(l)
		l.isRushing.Store(false)
		l.t.Logf("    %s, slowest item %v", report, rounded(l.takeSlowest()))
	}
	l.awaitMessages(l.form.messages)
	l.t.Logf("%v: the load ends", time.Since(began).Round(time.Second))
	l.finish()
}

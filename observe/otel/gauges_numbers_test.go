package otel_test

import (
	"regexp"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

var (
	countSeries = regexp.MustCompile(`^countersign\.(\S+) (\S*): (\d+)$`)
	nameLabel   = regexp.MustCompile(`(?:trigger|kind|gate|observer|schedule|state)=([^,]+)`)
	tenantLabel = regexp.MustCompile(`(?:queue|sequence)=shop/(\w+)`)
)

// The books are those with which the pages, status, health and the views are compared.
func TestGaugesAgreeAfterRandomIncidents(t *testing.T) {
	for seed := range uint64(3) {
		synctest.Test(t, func(t *testing.T) {
			database := countersigntest.Memory(t)
			db := database.Open()
			books := incident.CauseRandom(t, seed, db, database.Now(), database.Advance)
			r := newRecorder(sdktrace.NeverSample())
			require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))
			values, sums := readCounts(t, r.metrics(t))

			for a, want := range books.Numbers {
				value := func(metric string) int { return values[[3]string{metric, a.Name, a.Tenant}] }
				got := map[string]incident.Numbers{
					ops.TriggerPlace:  {Backlog: value("jobs.backlog"), Failing: value("jobs.failing"), Stuck: value("jobs.quarantined") + value("jobs.held")},
					ops.RelayPlace:    {Backlog: value("effects.waiting"), Failing: value("effects.failing"), Stuck: value("effects.parked")},
					ops.GatePlace:     {Backlog: value("messages.waiting"), Failing: value("messages.failing"), Stuck: value("messages.stuck")},
					ops.ObserverPlace: {Backlog: value("observers.lag"), Failing: value("observers.failing"), Stuck: value("observers.quarantined")},
					ops.SchedulePlace: {Backlog: min(value("schedules.oldest_age"), 1), Stuck: value("schedules.failing")},
				}[a.Kind]
				want.Running = 0 // only the total has it
				assert.Equal(t, want, got, "seed %d, %v", seed, a)
			}
			total := func(state string) int { return values[[3]string{"work", state}] }
			assert.Equal(t, books.Total(), incident.Numbers{Backlog: total("backlog"), Running: total("running"), Failing: total("failing"), Stuck: total("stuck")})
			for metric, list := range map[string]string{
				"jobs.waiting": "job/waiting", "jobs.waiting_by_reason": "job/waiting", "messages.dead_letters": "delivery/dead_letter",
				"messages.refused": "delivery/refused", "messages.given_up": "delivery/terminal_failure", "messages.unknown_outcome": "delivery/effect_indeterminate",
			} {
				assert.Equal(t, books.Lists[list], sums[metric], "seed %d, %s", seed, metric)
			}
		})
	}
}

// readCounts returns the whole values by metric, name and tenant, and the sum of each metric.
func readCounts(t *testing.T, lines []string) (values map[[3]string]int, sums map[string]int) {
	values, sums = map[[3]string]int{}, map[string]int{}
	label := func(pattern *regexp.Regexp, labels string) string {
		if found := pattern.FindStringSubmatch(labels); found != nil {
			return found[1]
		}
		return ""
	}
	for _, line := range lines {
		if found := countSeries.FindStringSubmatch(line); found != nil {
			n, err := strconv.Atoi(found[3])
			require.NoError(t, err)
			values[[3]string{found[1], label(nameLabel, found[2]), label(tenantLabel, found[2])}] += n
			sums[found[1]] += n
		}
	}
	return values, sums
}

//go:build unix

package shards

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A serverStatus is the part of that command's reply that the tests read.
type serverStatus struct {
	Transactions struct {
		CommitTypes map[string]struct{ Initiated int } `bson:"commitTypes"`
	}
	Metrics struct {
		Commands map[string]bson.RawValue
	}
}

func readStatus(t *testing.T, node clusters.MongoNode) (status serverStatus) {
	t.Helper()
	require.NoError(t, bson.Unmarshal(node.Run("serverStatus", 1, nil), &status))
	return status
}

// housekeeping are the commands that a shard gets whether or not a store works.
var housekeeping = []string{"hello", "isMaster", "ping", "serverStatus", "endSessions"}

const noOpCommand = "appendOplogNote"

// A tally has numbers by name.
type tally map[string]int

func (t tally) total() (sum int) {
	for _, n := range t {
		sum += n
	}
	return sum
}

// per lists the numbers, divided by n, and leaves out those that round to zero.
func (t tally) per(n int) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(t)) {
		if share := float64(t[name]) / float64(n); share >= 0.05 {
			parts = append(parts, fmt.Sprintf("%s %.1f", name, share))
		}
	}
	return strings.Join(parts, ", ")
}

// counts are what the servers have counted.
type counts struct {
	commits    tally // that the routers have begun, by type
	operations tally // the commands that all shards have got
	noOps      int   // that shards write to catch up with the time of a command; each is a command to itself
}

func (c counts) twoPhaseCommits() int { return c.commits["twoPhaseCommit"] }

// count returns what the servers count while work runs.
func (c cluster) count(t *testing.T, work func()) counts {
	t.Helper()
	sum := counts{commits: tally{}, operations: tally{}}
	c.addCounters(t, sum, -1)
	work()
	c.addCounters(t, sum, 1)
	sum.noOps = sum.operations[noOpCommand]
	delete(sum.operations, noOpCommand)
	return sum
}

func (c cluster) addCounters(t *testing.T, sum counts, sign int) {
	for _, router := range c.Routers {
		for name, commits := range readStatus(t, router).Transactions.CommitTypes {
			sum.commits[name] += sign * commits.Initiated
		}
	}
	for _, set := range c.Sets {
		for name, value := range readStatus(t, set.Primary).Metrics.Commands {
			command, isDocument := value.DocumentOK()
			if isDocument && !slices.Contains(housekeeping, name) {
				total, _ := command.Lookup("total").AsInt64OK()
				sum.operations[name] += sign * int(total)
			}
		}
	}
}

// report logs a row of a Markdown table: the counts for each of n calls.
func (c cluster) report(t *testing.T, what string, n int, found counts) {
	t.Helper()
	t.Logf("| %d shards | %s | %d calls | %d two-phase | %.1f operations | %.1f no-ops | %s | %s |",
		len(c.Shards), what, n, found.twoPhaseCommits(), float64(found.operations.total())/float64(n), float64(found.noOps)/float64(n),
		found.operations.per(n), found.commits.per(n))
}

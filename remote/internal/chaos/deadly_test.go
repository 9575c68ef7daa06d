//go:build unix

package chaos

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// deadlyJobSparesItsNeighbours starts a worker again each time that a job has killed it. Its calls go to both servers.
func deadlyJobSparesItsNeighbours(t *testing.T, c *system) error {
	var ids []string
	for _, isDeadly := range []bool{false, true, false, false} {
		recorded, err := riskyJob.Record(t.Context(), c.DB, isDeadly, nil)
		require.NoError(t, err)
		ids = append(ids, recorded.ID)
	}
	deadly := ids[1]
	plan := workerPlan{Name: "victim"}
	worker := c.startWorker(plan)
	deaths := 0
	c.await("all jobs have ended", func() bool {
		if worker.HasEnded() {
			require.Equal(t, cluster.Killed, worker.State())
			deaths++
			worker = c.startWorker(plan)
		}
		time.Sleep(100 * time.Millisecond)
		return c.isDrained()
	})
	assert.Equal(t, occurrence.Quarantined, c.read(deadly).State)
	if deaths != attemptsOfDeadly {
		return fmt.Errorf("the worker has died %d times", deaths)
	}
	for _, id := range ids {
		if job := c.read(id); id != deadly && (job.State != occurrence.Completed || job.Attempt == 1) {
			return fmt.Errorf("a neighbour is %s after %d attempts: %s", job.State, job.Attempt, job.LastError)
		}
	}
	return nil
}

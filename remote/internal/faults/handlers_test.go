//go:build unix

package faults

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

// In these rows, the network and the processes are sound, and a handler runs into a limit.

func longHandler(r *trial) {
	const lease = 5
	r.startWorker(plan{Lease: lease})
	r.hold("a")
	r.startRival(0)
	r.watch(2 * lease * time.Second)
	r.checkKept("a")
	r.check(surprise, r.proxy.countAnswers(renew) > 1, "the worker has not renewed the lease")
	r.finish("a", 1)
}

// cancelledJob has no renewal within the test's patience, so the worker must learn of the cancellation from its stream.
func cancelledJob(r *trial) {
	r.startWorker(plan{})
	r.hold("a", "neighbour")
	r.mayStop["a"] = true
	_, err := r.DB.CancelOccurrence(r.t.Context(), occurrence.CancelOccurrence{Scope: countersign.DefaultScope(), ID: idOf("a"), Operator: "test"})
	require.NoError(r.t, err)
	r.awaitEntry(stopped, "a", 1)
	r.await("the job is given back", func() bool { return r.proxy.countAnswers(release)+r.proxy.countAnswers(fail) > 0 })
	r.finish("neighbour", 1)
	r.check(defect, len(r.books.find(began, "a")) == 1, "the cancelled job has run again")
}

func timedOutHandler(r *trial) {
	r.startWorker(plan{Timeout: 2})
	r.mayStop["a"] = true
	r.hold("a")
	r.awaitEntry(stopped, "a", 1)
	r.finish("a", 2)
}

// hungHandler ignores its timeout, in a worker that has room for only one job.
func hungHandler(r *trial) {
	r.startWorker(plan{Timeout: 2, Concurrency: 1})
	r.order("a", hung)
	r.record("a")
	r.awaitEntry(hung, "a", 1)
	r.finish("a", 2)
}

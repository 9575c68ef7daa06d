//go:build unix

package faults

import (
	"fmt"
	"net"
	"os/exec"
	"syscall"
	"time"

	"github.com/countersign/countersign/remote/internal/cluster"
)

// These rows have two servers behind nginx or HAProxy, with the manual's lines.

// A balancing starts both servers and a balancer, and returns the URL for the worker.
type balancing func(*trial) (url string)

// startBalancer returns when the program listens on an address.
func (r *trial) startBalancer(name, address string, cmd *exec.Cmd) *cluster.Process {
	r.balancer = r.Start(name, cmd)
	r.await(name+" listens", func() bool {
		r.check(defect, !r.balancer.HasEnded(), "%s has ended", name)
		c, err := new(net.Dialer).DialContext(r.t.Context(), "tcp", address)
		return err == nil && c.Close() == nil
	})
	return r.balancer
}

// switchedOffServer loses the machine of one server, which then answers no attempt to connect.
func switchedOffServer(balance balancing) func(*trial) {
	return func(r *trial) {
		r.startWorker(plan{URL: balance(r)})
		r.work("before")
		r.SwitchOffServer(1)
		r.keepWorking()
	}
}

// frozenServer stops one server's process, whose kernel still accepts connections. Only a health check can tell.
func frozenServer(balance balancing) func(*trial) {
	return func(r *trial) {
		r.startWorker(plan{URL: balance(r), Lease: 60})
		r.work("before")
		r.Servers[1].Signal(syscall.SIGSTOP)
		r.keepWorking()
		r.Servers[1].Signal(syscall.SIGCONT)
		r.watch(pastExpiry)
		r.work("after")
	}
}

// keepWorking records a job each second, and checks that the worker keeps up. That lasts longer than the ten seconds
// after which nginx tries a failed server again. The times are those of the store.
func (r *trial) keepWorking() {
	const count, allowed = 20, 15 * time.Second
	recordedAt := map[string]time.Time{}
	for i := range count {
		job := fmt.Sprint("during-", i)
		r.mayStop[job] = true // the worker's stream can have been at the lost server
		r.order(job, completed)
		r.record(job)
		recordedAt[job] = time.Now()
		r.watch(time.Second)
	}
	for job, since := range recordedAt {
		took := r.awaitEnd(job).EndedAt.Sub(since)
		r.check(surprise, took <= allowed, "%s has ended after %v", job, took)
	}
}

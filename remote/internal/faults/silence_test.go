//go:build unix

package faults

// In these rows, connections carry nothing any more, and the worker gets neither a reset nor an end of file.

// silentConnections lets new connections work. The server notices nothing, so the worker's old claim still waits there, and may take
// the next job. The worker must leave all its old connections, in time to keep its handler.
func silentConnections(r *trial) {
	r.startWorker(plan{})
	r.hold("a")
	r.work("before") // leaves an idle connection
	r.await("a claim waits", func() bool { return r.proxy.isOpen(claim) })
	r.reattend(func() {
		r.proxy.network.silence()
		r.record("during")
	})
	r.finish("during", 1)
	r.check(defect, r.proxy.network.dropped.Load() > 0, "the network has dropped nothing")
	r.watch(pastExpiry)
	r.checkKept("a")
	r.finish("a", 1)
}

// silentNetwork is the worst case for the handler: the server notices at once, and the worker can reach nobody.
func silentNetwork(r *trial) {
	r.startWorker(plan{})
	r.hold("a")
	rival := r.startRival(0)
	r.mayStop["a"] = true
	r.proxy.network.setDown(true)
	r.proxy.network.silence()
	r.cutStream()
	r.proxy.cut(claim)
	successor := r.awaitEntry(began, "a", 2)
	r.check(defect, successor.worker == rival.Name, "the worker has reached a server")
	r.finish("a", 2)
	r.terminate(rival)

	r.proxy.network.closeAll()
	r.proxy.network.setDown(false)
	r.work("after")
}

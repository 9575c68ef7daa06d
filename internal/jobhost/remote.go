package jobhost

import "context"

// A RemoteClaim has the terms of a claim that a server makes for a worker in another process. Such claims share their
// polls while they wait, so the cost of idle workers does not grow with their number.
type RemoteClaim struct {
	// MaxBytes limits the size of the claimed jobs, but one is always leased. A job counts with its payload, its names,
	// and an allowance for its other fields and its lease token.
	MaxBytes int
	// NoIsolation says that the worker's name does not stand for one process. Otherwise the jobs that may have killed a
	// process are kept apart for that name, over all servers.
	NoIsolation bool
	// Process, unless it is empty, is that of the worker's attendance. After registry.Workers.StopClaims, or without a
	// stream of that process in the worker's row, the claim ends with registry.ErrUnattended instead of taking a job.
	Process string
}

// RemoteClaimBytes is the MaxBytes of a server's claims.
const RemoteClaimBytes = 3 << 20

// A Handler is a worker's attempt at a job. Its methods don't block, and can be called before the user's function has begun.
type Handler interface {
	// Cancel stops the handler, because its job was cancelled.
	Cancel()
	// Interrupt stops the handler, because the store may end its lease early. The attempt does not count.
	Interrupt(reason error)
}

// A Guard lets a store in another process stop the handlers of one claim. The worker calls it for each job before the handler
// begins, and calls leave when it has finished with the job.
type Guard func(id string, number uint64, h Handler) (leave func())

// SetRun says how the run starts a goroutine of its store. Call it before the first claim.
func (l *Link) SetRun(start func(func(ctx context.Context))) { l.start = start }

// HasRun reports whether the link is that of a worker's run, so that [Link.Go] and [Link.AddGuard] work.
func (l *Link) HasRun() bool { return l != nil && l.start != nil }

// Go calls f in a goroutine. Its context ends when the run has settled its last job, and the run then waits for it.
func (l *Link) Go(f func(ctx context.Context)) { l.start(f) }

// NoteStop says that the worker claims no more. Its handlers can still be running. l can be nil.
func (l *Link) NoteStop() {
	if l != nil {
		l.isStopped.Store(true)
	}
}

// HasStopped reports whether [Link.NoteStop] was called.
func (l *Link) HasStopped() bool { return l.isStopped.Load() }

// AddGuard sets a guard for the jobs of the current claim. There can be several, if a wrapper asks more than one store.
func (l *Link) AddGuard(g Guard) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.guards = append(l.guards, g)
}

// TakeGuards returns the guards of the claim that has just returned, and forgets them.
func (l *Link) TakeGuards() []Guard {
	l.mu.Lock()
	defer l.mu.Unlock()
	guards := l.guards
	l.guards = nil
	return guards
}

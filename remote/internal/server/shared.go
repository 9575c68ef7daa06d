package server

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// restartPause is how long a task waits after a panic.
const restartPause = time.Second

// A task works in the background until ctx ends.
type task interface{ run(ctx context.Context) }

// sharedTasks runs one task for each key, for as long as calls need it. So the work of a server does not grow with its callers.
type sharedTasks[Key comparable, Task task] struct {
	mu      sync.Mutex
	running map[Key]*sharedTask[Task]
}

type sharedTask[Task task] struct {
	task  Task
	users int
	stop  context.CancelFunc
}

// join returns the task of a key, and starts a fresh one if there is none. Call leave once. After the last leave, the task stops.
func (t *sharedTasks[Key, Task]) join(s *Server, key Key, fresh func() Task) (joined Task, leave func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	shared := t.running[key]
	if shared == nil {
		ctx, stop := context.WithCancel(s.ctx)
		shared = &sharedTask[Task]{task: fresh(), stop: stop}
		if t.running == nil {
			t.running = map[Key]*sharedTask[Task]{}
		}
		t.running[key] = shared
		s.spawn(func() { s.keepRunning(ctx, shared.task) })
	}
	shared.users++
	return shared.task, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		shared.users--
		if shared.users == 0 {
			shared.stop()
			delete(t.running, key)
		}
	}
}

// find returns the task of a key, if it has one. The task can stop at any time.
func (t *sharedTasks[Key, Task]) find(key Key) (found Task, isRunning bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	shared := t.running[key]
	if shared == nil {
		return found, false
	}
	return shared.task, true
}

// isRunning reports whether a key has a task.
func (t *sharedTasks[Key, Task]) isRunning(key Key) bool {
	_, isRunning := t.find(key)
	return isRunning
}

// keepRunning runs a task, and starts it again after a panic of the store.
func (s *Server) keepRunning(ctx context.Context, t task) {
	for {
		err := catch(func() error {
			t.run(ctx)
			return nil
		})
		if err == nil {
			return
		}
		s.log.ErrorContext(ctx, "remote: the store has panicked in the background", "error", err.Error())
		if !sleep(ctx, restartPause) {
			return
		}
	}
}

// tickerLinger is how long a ticker outlasts its last call. So it keeps running between the claims of a worker that does not attend.
const tickerLinger = 5 * time.Second

// A ticker ticks the schedules of a scope for all its remote workers.
type ticker struct {
	schedules occurrence.Schedules
	scope     countersign.Scope
	log       *slog.Logger
}

func (t *ticker) run(ctx context.Context) { runner.TickSchedules(ctx, t.schedules, t.scope, t.log) }

// keepTicking has the schedules of a scope ticked during a long call. Call leave when that is over.
func (c *call) keepTicking(scope countersign.Scope) (leave func()) {
	if c.db.schedules == nil {
		return func() {}
	}
	_, leaveTicker := c.tickers.join(c.Server, scope, func() *ticker {
		return &ticker{schedules: c.db.schedules, scope: scope, log: c.log}
	})
	stopped := c.host.ctx
	return func() {
		lingering, cancel := context.WithTimeout(stopped, tickerLinger)
		context.AfterFunc(lingering, func() {
			cancel()
			leaveTicker()
		})
	}
}

// tickOnce records the ticks that are due, for a claim that does not wait. A ticker that started now would come too late for it.
func (c *call) tickOnce(ctx context.Context, scope countersign.Scope) {
	if c.db.schedules == nil || c.tickers.isRunning(scope) {
		return
	}
	if _, err := c.db.schedules.TickSchedules(ctx, scope); err != nil && ctx.Err() == nil {
		c.log.WarnContext(ctx, "remote: schedules could not be looked at", "error", err.Error())
	}
}

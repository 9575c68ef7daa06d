package suite

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync"
)

// A Verdict is the result of a case.
type Verdict struct {
	Case     string   // group/name
	Failures []string // empty if the case passed
	Log      []string
}

// Failed reports whether the case failed.
func (v Verdict) Failed() bool { return len(v.Failures) > 0 }

// Try runs the case and returns its failures instead of failing a test. A panic of the
// store is a failure. A case that hangs, or is still running when ctx ends, has failed too; its
// goroutine keeps running.
func (c Case) Try(ctx context.Context, h Harness) Verdict {
	r := &recorder{name: c.String()}
	var cancel context.CancelFunc
	r.ctx, cancel = context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer r.clean()
		defer cancel() // before the cleanups, like package testing
		Guard(r, "", func(t T) { c.Run(t, h) })
	}()
	select {
	case <-done:
	case <-ctx.Done():
		r.Errorf("the case was still running when its context ended: %v", context.Cause(ctx))
	}
	return r.verdict()
}

// IsTried reports whether a case runs under [Case.Try].
func IsTried(t T) bool {
	_, isTried := Unguarded(t).(*recorder)
	return isTried
}

// recorder is a T that records failures and logs.
type recorder struct {
	name string
	ctx  context.Context

	mu       sync.Mutex
	failures []string
	log      []string
	cleanups []func()
}

var _ T = (*recorder)(nil)

func (r *recorder) Helper()                  {}
func (r *recorder) Name() string             { return r.name }
func (r *recorder) Context() context.Context { return r.ctx }

func (r *recorder) Logf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log = append(r.log, fmt.Sprintf(format, args...))
}

func (r *recorder) Errorf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

func (r *recorder) FailNow() {
	if !r.Failed() {
		r.Errorf("failed")
	}
	runtime.Goexit()
}

func (r *recorder) Failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.failures) > 0
}

func (r *recorder) TempDir() string {
	dir, err := os.MkdirTemp("", "storetest-")
	if err != nil {
		r.Fatalf("create a temporary directory: %v", err)
	}
	r.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (r *recorder) Cleanup(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cleanups = append(r.cleanups, f)
}

// clean runs the cleanups, the last one first.
func (r *recorder) clean() {
	for {
		r.mu.Lock()
		n := len(r.cleanups)
		if n == 0 {
			r.mu.Unlock()
			return
		}
		last := r.cleanups[n-1]
		r.cleanups = r.cleanups[:n-1]
		r.mu.Unlock()
		var cleaning sync.WaitGroup
		cleaning.Go(func() { // it can call Fatalf, and the others must still run
			defer FailOnPanic(r)
			last()
		})
		cleaning.Wait()
	}
}

func (r *recorder) verdict() Verdict {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Verdict{
		Case:     r.name,
		Failures: append([]string(nil), r.failures...),
		Log:      append([]string(nil), r.log...),
	}
}

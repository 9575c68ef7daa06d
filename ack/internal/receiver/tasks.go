package receiver

import "sync"

// A taskPool runs each task at once, on an idle goroutine if there is one. A new goroutine for each message would grow
// its stack to the depth of a transaction each time.
type taskPool struct {
	next    chan func() // idle goroutines receive from it
	running sync.WaitGroup
}

func newTaskPool() *taskPool { return &taskPool{next: make(chan func())} }

func (p *taskPool) start(task func()) {
	select {
	case p.next <- task:
	default:
		p.running.Go(func() {
			for ; task != nil; task = <-p.next {
				task()
			}
		})
	}
}

// wait returns when all tasks have ended. No more can be started.
func (p *taskPool) wait() {
	close(p.next)
	p.running.Wait()
}

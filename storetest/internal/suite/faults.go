package storetest

import "sync"

// commitFaults are the faults of a handle. They can be asked from any goroutine.
type commitFaults struct {
	sync.Mutex
	refused, lost error // of each commit
	dead          error // of each call
	commits       int   // since they were set
}

func (f *commitFaults) set(refused, lost, dead error) {
	f.Lock()
	defer f.Unlock()
	f.refused, f.lost, f.dead, f.commits = refused, lost, dead, 0
}

func (f *commitFaults) ask(commits bool) (refused, lost error) {
	f.Lock()
	defer f.Unlock()
	if f.dead != nil || !commits {
		return f.dead, nil
	}
	f.commits++
	return f.refused, f.lost
}

func (f *commitFaults) asked() int {
	f.Lock()
	defer f.Unlock()
	return f.commits
}

package suite

import "sync"

// CommitFaults are the faults of a handle. They can be asked from any goroutine.
type CommitFaults struct {
	sync.Mutex
	refused, lost error // of each commit
	dead          error // of each call
	commits       int   // since they were set
}

// Set replaces the faults, and counts the commits anew.
func (f *CommitFaults) Set(refused, lost, dead error) {
	f.Lock()
	defer f.Unlock()
	f.refused, f.lost, f.dead, f.commits = refused, lost, dead, 0
}

// Ask is the value for [OpenOptions.Faults].
func (f *CommitFaults) Ask(commits bool) (refused, lost error) {
	f.Lock()
	defer f.Unlock()
	if f.dead != nil || !commits {
		return f.dead, nil
	}
	f.commits++
	return f.refused, f.lost
}

// Asked returns the number of commits since the faults were set.
func (f *CommitFaults) Asked() int {
	f.Lock()
	defer f.Unlock()
	return f.commits
}

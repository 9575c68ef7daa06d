package jobhost

// Slots say how many jobs a worker can run. The zero value says nothing.
type Slots struct {
	// Total is the worker's concurrency.
	Total int
	// Free returns how many jobs the worker could start now. The store may return so many, because slots become free
	// while a claim waits. It is nil if a wrapper has seen the request, and may rely on its Max.
	Free func() int
	// Intake is nil unless the worker takes jobs as they are recorded. They can fill the slots that the claim has asked
	// for.
	Intake Intake
}

// SetSlots is called by a worker before a claim.
func (l *Link) SetSlots(s Slots) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slots = s
}

// Slots returns those of the current claim.
func (l *Link) Slots() Slots {
	if l == nil {
		return Slots{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots
}

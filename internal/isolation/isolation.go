// Package isolation decides which attempts may run together in one process. An attempt is a run of a job, or a publication of
// an effect. When a process dies, all its attempts are lost, and nothing tells which of them is to blame. If they kept running
// together, they would all be quarantined or parked.
//
// The rule is pure, and imports nothing. Its callers keep the [State], and choose how long a process waits: package jobhost for
// the workers of a process, the engine's claims for a remote worker, and its outbox for relays. Jobs and effects have separate
// states, because a job can run for hours, and can wait for its own messages.
//
// # Invariants
//
//   - Nothing begins beside an attempt that runs [Alone], so no later one can cause its crash or suffer from it.
//   - Suspects begin one at a time, so the next crash takes few of them with it.
//   - Nothing else begins while the process drains, so a backlog can't keep an attempt from running alone.
//
// A caller must keep these:
//
//   - It asks before the lease is stored, so that work which has to wait loses no attempt.
//   - It counts an attempt as running until its outcome is stored, because a crash would still lose it.
//   - It ends a drain that no claim asks for any more, because another process may have taken the work.
package isolation

// A Risk says beside which others an attempt may run.
type Risk int

// The risks, from the lowest to the highest.
const (
	Ordinary Risk = iota // runs beside any others
	Suspect              // runs beside ordinary attempts only
	Alone                // runs beside nothing
)

// RiskOfTakeover returns the risk of work whose lease has expired, and that has lost so many attempts. isLast says that the next
// one is its last. One crash is usually not the work's fault, so the recovery from it is not slowed down.
func RiskOfTakeover(lost int, isLast bool) Risk {
	switch {
	case isLast:
		return Alone
	case lost > 1:
		return Suspect
	}
	return Ordinary
}

// A State is what the rule knows about a process. In the zero value, only ordinary attempts are running.
type State struct {
	HasAlone   bool // an attempt runs alone
	HasSuspect bool // a suspect is running
	IsDraining bool // an attempt waits to run alone
	// IsDrained says that no running attempt is worth waiting for. One that has run for long without killing the process is not:
	// it could take hours, and would stop all other work.
	IsDrained bool
}

// A Verdict says what becomes of an attempt.
type Verdict int

// The results of [State.Decide].
const (
	Run   Verdict = iota // it may begin
	Wait                 // it may not begin yet
	Drain                // it may not begin yet, and the process should drain for it
)

// Decide says whether an attempt may begin. For an ordinary one, it looks only at HasAlone and IsDraining.
func (s State) Decide(risk Risk) Verdict {
	switch {
	case s.HasAlone:
		return Wait
	case risk == Alone && s.IsDrained:
		return Run
	case risk == Alone:
		return Drain
	case s.IsDraining, risk == Suspect && s.HasSuspect:
		return Wait
	}
	return Run
}

// IsExclusive reports whether no ordinary attempt may begin, so that a search for one is in vain.
func (s State) IsExclusive() bool { return s.Decide(Ordinary) != Run }

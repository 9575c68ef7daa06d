package flows

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A process waits for its turn before each transaction and in each function that calls the bank. The world gives one turn at a time,
// and decides what goes wrong in it.

// A fate is what becomes of a process in its turn. Only transactions are lost in these ways.
type fate string

const (
	carriedOut   fate = "carried out"
	killedBefore fate = "killed before"
	killedAfter  fate = "killed after"
	requestLost  fate = "request lost" // and the caller knows that nothing was written
	commitLost   fate = "commit lost"  // nothing is written, and the caller does not know
	replyLost    fate = "reply lost"   // everything is written, and the caller does not know
)

// An answer is what the bank does with a request.
type answer string

const (
	granted    answer = "granted"
	declined   answer = "declined"   // for good
	busy       answer = "busy"       // it has no effect, and says so
	unheard    answer = "unheard"    // it has no effect, and the caller does not know
	unanswered answer = "unanswered" // it has its effect, and the caller does not know
	panicked   answer = "panicked"   // the same, and the caller panics
	delayed    answer = "delayed"    // it has its effect after the caller has given up
)

// A turn lets a process go on.
type turn struct {
	number  int
	fate    fate
	answer  answer
	transit time.Duration // of a request that is delayed
}

// A waiter is a goroutine that waits for its turn.
type waiter struct {
	process  *process
	function string // empty before a transaction
	turn     chan turn

	stalledUntil time.Time // zero unless it has stalled
	isNoticed    bool      // its process's own clock goes on meanwhile
}

func (p *process) awaitTurn(function string) turn {
	w := p.world
	waiting := &waiter{process: p, function: function, turn: make(chan turn, 1)}
	w.locked(func() {
		if function == "" {
			p.transactions++
		}
		if p.isDead {
			waiting.turn <- turn{fate: killedBefore, answer: unheard}
			return
		}
		w.waiters = append(w.waiters, waiting)
	})
	return <-waiting.turn
}

// nextWaiter returns one of those that can go on, or nil.
func (w *world) nextWaiter() *waiter {
	var ready []*waiter
	for _, waiting := range w.waiters {
		if !waiting.stalledUntil.After(w.Now()) {
			ready = append(ready, waiting)
		}
	}
	if ready == nil {
		return nil
	}
	slices.SortFunc(ready, func(a, b *waiter) int { // those that one timer has woken can come in any order
		return cmp.Or(strings.Compare(a.process.name, b.process.name), strings.Compare(a.function, b.function))
	})
	return pick(w.Rand, ready...)
}

// giveTurn lets a waiter go on, unless it stalls.
func (w *world) giveTurn(waiting *waiter) {
	p := waiting.process
	t := turn{number: w.turns, fate: carriedOut, answer: w.drawAnswer(), transit: time.Duration(w.Int64N(int64(longestTransit)))}
	isFunction := waiting.function != ""
	stallRate := w.rates.stall
	if isFunction {
		stallRate *= 3
	}
	switch {
	case p.isDead, isFunction && w.isPoisoned:
		t.fate = killedBefore
	case w.strikes(w.rates.stop):
		p.shutDown()
		return
	case waiting.stalledUntil.IsZero() && w.strikes(stallRate):
		w.stall(waiting)
		return
	case w.strikes(w.rates.crash):
		t.fate = pick(w.Rand, killedBefore, killedAfter)
	case !isFunction && w.strikes(w.rates.loss):
		t.fate = pick(w.Rand, requestLost, commitLost, replyLost, replyLost)
		p.failsRead = w.oneIn(4)
		w.hasJustLost = true
	}
	if !isFunction {
		w.show("%s has a transaction: %s", p.name, t.fate)
	}
	if t.fate == killedBefore && !p.isDead {
		p.kill()
	}
	w.release(waiting, t)
}

func (w *world) release(waiting *waiter, t turn) {
	w.waiters = slices.DeleteFunc(w.waiters, func(other *waiter) bool { return other == waiting })
	waiting.turn <- t
}

func (w *world) drawAnswer() answer {
	switch {
	case w.IntN(100) < w.rates.decline:
		return declined
	case w.strikes(w.rates.trouble):
		return pick(w.Rand, busy, busy, unheard, unheard, unanswered, unanswered, unanswered, delayed, delayed, panicked)
	}
	return granted
}

// stall keeps a waiter until its lease is lost, so that it goes on beside the next worker. That is well within a step's timeout: a call
// that takes longer can happen twice.
func (w *world) stall(waiting *waiter) {
	length := occurrence.DefaultLease + time.Duration(1+w.IntN(120))*time.Second
	waiting.stalledUntil = w.Now().Add(length)
	waiting.isNoticed = w.oneIn(3)
	waiting.process.cutOffUntil = waiting.stalledUntil
	w.show("%s stalls for %v before %q; it notices: %t", waiting.process.name, length, waiting.function, waiting.isNoticed)
}

// isBackingOff reports whether a process pauses before it repeats a request.
func (w *world) isBackingOff() bool {
	return slices.ContainsFunc(w.processes, func(p *process) bool {
		return p.isBusy && !slices.ContainsFunc(w.waiters, func(waiting *waiter) bool { return waiting.process == p })
	})
}

// advance moves the store's clock to a time, or to the end of a stall before that. All waiters are stalled.
func (w *world) advance(to time.Time) {
	isNoticed := false
	for _, waiting := range w.waiters {
		isNoticed = isNoticed || waiting.isNoticed
		if waiting.stalledUntil.Before(to) {
			to = waiting.stalledUntil
		}
	}
	length := max(to.Sub(w.Now()), 0)
	if isNoticed {
		length = min(length, time.Minute) // a process whose timers fire can go on in between
		w.show("%v pass for all", length)
		w.sleep(length)
		return
	}
	w.show("%v pass for the store", length)
	w.ahead.Add(int64(length))
}

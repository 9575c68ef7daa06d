package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A Teller sends notices to other processes in the background, after the commits that they are about. It merges the
// notices of many commits that have the same text. A notice may get lost, because whoever waits for one also polls.
//
// It pauses after each send. A text that comes in a steady stream is sent only every streamPause, because its receivers
// are busy and find their work anyway. That delays no other text. If the commits instead wait for the receiver's
// answers, the stream dries up during such a pause, and the text is sent at once.
type Teller struct {
	mu      sync.Mutex
	topics  []*topic // the texts that wait to be sent, or were sent lately
	sending bool     // the goroutine that sends is running
}

// A topic is one notice text, with the commits that have asked for it since it was last sent.
type topic struct {
	text   string
	sentAt time.Time // when the text was last sent; zero before the first time
	toldAt time.Time // when a commit last asked for it
	told   int       // how many commits have asked since sentAt
}

// minPause and maxPause bound a Teller's pause after each send. Between them, the pause is ten times as long as the
// send took.
const minPause, maxPause = 5 * time.Millisecond, 50 * time.Millisecond

// While commits keep coming, the lower bound of a Teller's pause grows by pauseStep after each pause, up to busyPause.
const pauseStep, busyPause = time.Millisecond / 2, 20 * time.Millisecond

// A text counts as a stream if at least minStream commits have asked for it since it was sent, and the last of them was
// recent: within streamGap, and in the second half of the time since the send. A stream is sent every streamPause.
const (
	minStream   = 3
	streamGap   = busyPause / 2
	streamPause = 100 * time.Millisecond
)

// Tell queues the notices of a commit, and returns at once. A goroutine passes them to send, even while the store is
// closing.
func (l *Teller) Tell(calls *Calls, told []string, send func(ctx context.Context, told []string)) {
	if len(told) == 0 {
		return
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range told {
		t := l.topicOf(text)
		t.toldAt = now
		t.told++
	}
	if l.sending {
		return
	}
	if open := calls.EnterAgain(); open != nil {
		l.sending = true
		go l.run(open, calls, send)
	}
}

// topicOf returns the topic of a text, and adds one if there is none. The caller holds l.mu.
func (l *Teller) topicOf(text string) *topic {
	i := slices.IndexFunc(l.topics, func(t *topic) bool { return t.text == text })
	if i < 0 {
		i = len(l.topics)
		l.topics = append(l.topics, &topic{text: text})
	}
	return l.topics[i]
}

// take returns the texts that are due, and marks them as sent. While the store is closing, all are due. isOver tells
// the sending goroutine to end, because no text is waiting.
func (l *Teller) take(isClosing bool) (due []string, isOver bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.topics = slices.DeleteFunc(l.topics, func(t *topic) bool { return t.told == 0 })
	for _, t := range l.topics {
		if isClosing || !t.isHeldBack(now) {
			due = append(due, t.text)
			t.sentAt = now
			t.told = 0
		}
	}
	l.sending = len(l.topics) > 0
	return due, !l.sending
}

// isHeldBack reports whether the text comes in a steady stream, and was sent less than streamPause ago.
func (t *topic) isHeldBack(now time.Time) bool {
	waited := now.Sub(t.sentAt)
	isInStream := t.told >= minStream && now.Sub(t.toldAt) < min(streamGap, waited/2)
	return isInStream && waited < streamPause
}

// run sends the due texts and pauses, until none is waiting. open ends when the store is closed, and then run no longer
// pauses.
func (l *Teller) run(open context.Context, calls *Calls, send func(ctx context.Context, told []string)) {
	defer calls.Leave()
	for floor := minPause; ; floor = min(floor+pauseStep, busyPause) {
		told, isOver := l.take(open.Err() != nil)
		if isOver {
			return
		}
		started := time.Now()
		if len(told) > 0 {
			ctx, cancel := Patient(open, time.Second)
			send(ctx, told)
			cancel()
		}
		select {
		case <-timer.After(min(max(10*time.Since(started), floor), maxPause)):
		case <-open.Done():
		}
	}
}

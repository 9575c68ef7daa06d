package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A Teller sends wake-up notifications to other processes in the background, after a transaction has committed. If many
// commits request the same notification text, it sends that text once. A notification may get lost, which is harmless
// because its receivers also poll.
//
// A Teller pauses after each send. It also throttles a text that is requested constantly to one send per streamPause,
// because busy receivers find their work without it. Other texts are not delayed. The throttling ends as soon as the
// requests stop, so a writer that waits for a response to each commit does not wait for a whole streamPause.
type Teller struct {
	mu      sync.Mutex
	topics  []*topic // the notification texts that wait to be sent, or were sent recently
	sending bool     // the goroutine that sends notifications is running
}

// A topic is the send state of one notification text: when it was last sent, and how many commits have requested it
// since.
type topic struct {
	text   string
	sentAt time.Time // when the notification was last sent; zero before the first time
	toldAt time.Time // when a commit last requested the notification
	told   int       // how many commits have requested the notification since it was last sent
}

// minPause and maxPause bound the pause after each send of notifications. Within these bounds, the pause is ten times
// as long as the send took.
const minPause, maxPause = 5 * time.Millisecond, 50 * time.Millisecond

// The minimum pause between two sends of notifications grows under load. It grows by pauseStep after each send, up to
// busyPause, for as long as commits keep requesting notifications.
const pauseStep, busyPause = time.Millisecond / 2, 20 * time.Millisecond

// These constants throttle a notification that many commits request in quick succession. It is then sent only once per
// streamPause. A notification is throttled while both of these hold:
//
//   - At least minStream commits have requested it since it was last sent.
//   - The time since its latest request is below streamGap, and below half of the time since it was last sent.
const (
	minStream   = 3
	streamGap   = busyPause / 2
	streamPause = 100 * time.Millisecond
)

// Tell queues a commit's notification texts, given in told, and returns at once. A background goroutine delivers them
// by calling send, even while the store is closing.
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

// topicOf returns the send state of a notification text, and adds one if there is none. The caller holds l.mu.
func (l *Teller) topicOf(text string) *topic {
	i := slices.IndexFunc(l.topics, func(t *topic) bool { return t.text == text })
	if i < 0 {
		i = len(l.topics)
		l.topics = append(l.topics, &topic{text: text})
	}
	return l.topics[i]
}

// take returns the notification texts that should be sent now, and marks them as sent. While the store is closing, it
// returns all waiting texts, without throttling. isOver tells the sending goroutine to end, because no text is waiting.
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

// isHeldBack reports whether sending this notification must wait because it is throttled. A notification that commits
// keep requesting at short intervals is sent only once per streamPause.
func (t *topic) isHeldBack(now time.Time) bool {
	waited := now.Sub(t.sentAt)
	isInStream := t.told >= minStream && now.Sub(t.toldAt) < min(streamGap, waited/2)
	return isInStream && waited < streamPause
}

// run sends the queued notifications, and returns when none is left. It runs in its own goroutine. It pauses after each
// send, except once the context open has ended, which means that the store is closing.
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

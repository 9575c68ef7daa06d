package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A Teller sends wake-up notifications to other processes in the background, after the commits that they announce. It
// merges notifications of many commits that have the same text. A notification may get lost, because whoever waits for
// one also polls.
//
// A Teller pauses after each send. A text that commits request in a steady stream is sent only every streamPause,
// because its receivers are busy and find their work anyway. That delays no other text. If each commit instead waits
// for the receiver's response, the stream dries up during such a pause, and the text is sent at once.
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

// While commits keep requesting notifications, the minimum pause between two sends grows by pauseStep after each pause,
// up to busyPause.
const pauseStep, busyPause = time.Millisecond / 2, 20 * time.Millisecond

// These constants throttle a notification that is requested in a steady stream: it is sent only every streamPause. A
// notification counts as a stream if at least minStream commits have requested it since it was last sent, and the last
// request was recent: within streamGap, and in the second half of the time since the send.
const (
	minStream   = 3
	streamGap   = busyPause / 2
	streamPause = 100 * time.Millisecond
)

// Tell queues told, the notification texts of a commit, and returns at once. A background goroutine passes the texts to
// send, even while the store is closing.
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

// isHeldBack reports whether the notification must wait, because commits request it in a steady stream and it was sent
// less than streamPause ago.
func (t *topic) isHeldBack(now time.Time) bool {
	waited := now.Sub(t.sentAt)
	isInStream := t.told >= minStream && now.Sub(t.toldAt) < min(streamGap, waited/2)
	return isInStream && waited < streamPause
}

// run is the loop of the sending goroutine: it sends the notifications that are due and pauses, until none is waiting.
// The context open ends when the store is closed, and then run no longer pauses.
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

package burst

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	clientTimeout = 2 * time.Second
	maxRetries    = 4
)

// order sends a new order to a pod, and waits for as long as that takes.
func (s *shop) order(pod int) {
	number := int(s.orders.Add(1))
	s.books.enterAttempt(number, time.Now(), s.pods[pod](context.Background(), number))
}

// orderImpatiently sends a new order as a client with a timeout does. It retries with the same id, after about 1, 2, 4
// and 8 seconds.
func (s *shop) orderImpatiently(pod, retries int) {
	number := int(s.orders.Add(1))
	for try := 0; ; try++ {
		sent := time.Now()
		err := s.attempt(pod, number)
		s.books.enterAttempt(number, sent, err)
		if err == nil || try == retries {
			return
		}
		select {
		case <-time.After((time.Second/2 + rand.N(time.Second)) << try):
		case <-s.over:
			return
		}
	}
}

// attempt returns when the client has its answer or leaves. As with net/http, the request has no deadline, but its
// context ends when the client leaves, and its handler can outlast the client.
func (s *shop) attempt(pod, number int) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	began := time.Now()
	answer := make(chan error, 1)
	s.requests.Go(func() { answer <- s.pods[pod](ctx, number) })
	select {
	case err := <-answer:
		if time.Since(began) <= clientTimeout {
			return err
		}
	case <-time.After(clientTimeout):
	}
	return errGaveUp
}

// arrive lets clients arrive at a steady rate, and doesn't wait for their answers.
func (s *shop) arrive(perSecond float64, length time.Duration, retries int) (from, until time.Time) {
	from = time.Now()
	for n := range int(perSecond * length.Seconds()) {
		time.Sleep(time.Until(from.Add(time.Duration(float64(n) / perSecond * float64(time.Second)))))
		s.requests.Go(func() { s.orderImpatiently(n%pods, retries) })
	}
	time.Sleep(time.Until(from.Add(length)))
	return from, time.Now()
}

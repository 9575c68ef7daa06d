package sqs_test

import (
	"net/http"
	"testing"
	"time"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newOrders returns a queue with one message that has only the id of SQS, and its dead-letter queue.
func (s server) newOrders(maxReceiveCount int) (orders, dead *queue) {
	orders = s.newQueue(standard, settings{"VisibilityTimeout": "900"})
	dead = s.newQueue(standard, nil)
	orders.redriveTo(dead, maxReceiveCount)
	require.NoError(s, orders.send(s.Context(), "", "order 17", nil))
	return orders, dead
}

// redrive sends the only dead letter back, which gives it a new id. It reports whether the letter is a source's copy.
func (q *queue) redrive(to *queue) (isCopy bool) {
	letter := q.peek()
	require.Equal(q, 1, q.size())
	require.NoError(q, to.send(q.Context(), "", *letter.Body, textsOf(letter)))
	entry := types.DeleteMessageBatchRequestEntry{Id: new("1"), ReceiptHandle: letter.ReceiptHandle}
	_, err := q.client.DeleteMessageBatch(q.Context(), &awssqs.DeleteMessageBatchInput{QueueUrl: &q.url, Entries: []types.DeleteMessageBatchRequestEntry{entry}})
	require.NoError(q, err)
	return textsOf(letter)[sqs.HeaderReason] != ""
}

var keyFromBody = sqs.SourceOptions{Key: func(msg types.Message) string { return *msg.Body }}

// A gate is deployed anew during the only delivery of a message.
func TestWhoMakesTheDeadLetterOfAGate(t *testing.T) {
	failSends := func(times int) func(s server) {
		return func(s server) {
			s.model.inject(faults{request: func(action string) *apiError {
				if action != "SendMessage" || times == 0 {
					return nil
				}
				times--
				return &apiError{status: http.StatusForbidden, code: "AccessDenied"}
			}})
		}
	}
	for name, c := range map[string]struct {
		options    sqs.SourceOptions
		isDenied   bool
		beforeStop func(s server)
		wantsCopy  bool
	}{
		"in doubt":          {wantsCopy: true},
		"a send fails once": {beforeStop: failSends(1), wantsCopy: true},
		"all calls denied":  {isDenied: true},
		"the sender's key":  {options: keyFromBody},
		"DropRejected":      {options: dropRejected, wantsCopy: true},
	} {
		t.Run(name, func(t *testing.T) {
			onModel(t, func(s server) {
				orders, dead := s.newOrders(1)
				shop := pulltest.NewShop(s)
				shop.IsBankAway.Store(c.isDenied)
				shop.IsBankSilent.Store(true)
				stop := shop.StartGate(orders.source(c.options))
				time.Sleep(time.Minute)
				if c.beforeStop != nil {
					c.beforeStop(s)
				}
				stop()
				s.model.inject(faults{})
				shop.IsBankAway.Store(false)
				shop.IsBankSilent.Store(false)
				shop.StartGate(orders.source(c.options))
				assert.Equal(s, c.wantsCopy, dead.redrive(orders))
				orders.awaitSize(0)
				assert.Equal(s, 1, shop.Charges())
				assert.Zero(s, dead.size())
			})
		})
	}
}

func TestGateWithoutAKeyRetriesInTheDeliveryBeforeTheLast(t *testing.T) {
	for _, isInDoubt := range []bool{false, true} {
		onModel(t, func(s server) {
			orders, dead := s.newOrders(3)
			shop := pulltest.NewShop(s)
			shop.IsBankAway.Store(!isInDoubt)
			shop.IsBankSilent.Store(true)
			shop.StartGate(orders.source(sqs.SourceOptions{}))
			time.Sleep(2 * time.Hour)
			shop.IsBankAway.Store(false)
			shop.IsBankSilent.Store(false)
			time.Sleep(time.Hour)
			assert.Equal(s, 1, shop.Charges())
			assert.Zero(s, orders.size()+dead.size())
		})
	}
}

// The first gate loses its delivery, and keeps running. The second one must make the letter without a stop, because a
// crash would leave that to SQS. Neither may call the bank after that.
func TestGateWithoutAKeyMakesNoCallInTheLastDelivery(t *testing.T) {
	for _, isInDoubt := range []bool{false, true} {
		onModel(t, func(s server) {
			orders, dead := s.newOrders(2)
			shop := pulltest.NewShop(s)
			shop.IsBankAway.Store(!isInDoubt)
			shop.IsBankSilent.Store(true)
			shop.StartGate(orders.source(sqs.SourceOptions{}))
			shop.StartGate(orders.source(sqs.SourceOptions{}))
			time.Sleep(time.Minute)
			s.refuse("ChangeMessageVisibilityBatch", "AccessDenied")
			time.Sleep(15 * time.Minute) // the visibility timeout
			s.model.inject(faults{})
			shop.IsBankAway.Store(false)
			charges := shop.Charges()
			time.Sleep(time.Hour)
			assert.Equal(s, charges, shop.Charges())
			assert.Zero(s, orders.size())

			shop.IsBankSilent.Store(false)
			assert.Equal(s, isInDoubt, dead.redrive(orders), "only a message in doubt needs the gate's copy")
			orders.awaitSize(0)
			assert.Equal(s, 1, shop.Charges())
			assert.Zero(s, dead.size())
		})
	}
}

// The call stays in doubt until the message has become a dead letter under the new Key.
func TestLetterKeepsTheFormerKeyOfItsRecord(t *testing.T) {
	onModel(t, func(s server) {
		orders, dead := s.newOrders(20)
		shop := pulltest.NewShop(s)
		shop.IsBankSilent.Store(true)
		stop := shop.StartGate(orders.source(sqs.SourceOptions{}))
		time.Sleep(5 * time.Second)
		stop()
		shop.StartGate(orders.source(keyFromBody))
		time.Sleep(15 * time.Hour)
		shop.IsBankSilent.Store(false)
		time.Sleep(time.Hour) // the reconciler finds the charge
		assert.True(s, dead.redrive(orders))
		orders.awaitSize(0)
		assert.Equal(s, 1, shop.Charges())
		assert.Zero(s, dead.size())
	})
}

func TestGateWithoutAKeyAcknowledgesALastDeliveryThatIsHandled(t *testing.T) {
	onModel(t, func(s server) {
		orders, dead := s.newOrders(2)
		s.refuse("DeleteMessageBatch", "AccessDenied")
		shop := pulltest.NewShop(s)
		stop := shop.StartGate(orders.source(sqs.SourceOptions{}))
		time.Sleep(time.Second)
		stop()
		require.Equal(s, 1, orders.size())
		s.model.inject(faults{})
		shop.StartGate(orders.source(sqs.SourceOptions{}))
		time.Sleep(time.Hour)
		assert.Equal(s, 1, shop.Charges())
		assert.Zero(s, orders.size()+dead.size()+shop.DeadLetters())
	})
}

func TestGateKeepsAMessageInDoubtThatItMayNotCopy(t *testing.T) {
	onModel(t, func(s server) {
		orders, dead := s.newOrders(3)
		s.refuse("SendMessage", "AccessDenied")
		shop := pulltest.NewShop(s)
		shop.IsBankSilent.Store(true)
		stop := shop.StartGate(orders.source(sqs.SourceOptions{}))
		time.Sleep(time.Minute)
		stop()
		assert.Zero(s, orders.size()+dead.size())
		assert.Equal(s, 1, shop.DeadLetters())
	})
}

func TestGateCopiesAMessageInDoubtBeforeTheTwelveHoursEnd(t *testing.T) {
	onModel(t, func(s server) {
		orders, dead := s.newOrders(1)
		shop := pulltest.NewShop(s)
		shop.IsBankSilent.Store(true)
		shop.StartGate(orders.source(sqs.SourceOptions{}))
		time.Sleep(11*time.Hour + 30*time.Minute)
		assert.Zero(s, dead.size())
		time.Sleep(25 * time.Minute)
		shop.IsBankSilent.Store(false)
		assert.True(s, dead.redrive(orders))
		orders.awaitSize(0)
		assert.Equal(s, 1, shop.Charges())
	})
}

func TestGateWarnsOnceOfAKeyThatARedriveChanges(t *testing.T) {
	for name, c := range map[string]struct {
		options                sqs.SourceOptions
		attributes             texts
		hasPolicy, hidesPolicy bool
		wantWarnings           int
	}{
		"the broker's id":   {hasPolicy: true, wantWarnings: 1},
		"an unknown policy": {hidesPolicy: true, wantWarnings: 1},
		"no policy":         {},
		"the sender's key":  {hasPolicy: true, options: keyFromBody},
		"a relay's id":      {hasPolicy: true, attributes: texts{sqs.HeaderID: "17"}},
	} {
		t.Run(name, func(t *testing.T) {
			onModel(t, func(s server) {
				orders := s.newQueue(standard, nil)
				if c.hasPolicy {
					orders.redriveTo(s.newQueue(standard, nil), 5)
				}
				if c.hidesPolicy {
					s.refuse("GetQueueAttributes", "AccessDenied")
				}
				shop := pulltest.NewShop(s)
				shop.StartGate(orders.source(c.options))
				for range 2 {
					require.NoError(s, orders.send(s.Context(), "", "order 17", c.attributes))
					time.Sleep(5 * time.Second)
				}
				assert.Positive(s, shop.Charges())
				assert.Equal(s, c.wantWarnings, shop.Log.Count("SourceOptions.Key"))
				assert.Equal(s, c.wantWarnings, shop.Log.Count("level="))
			})
		})
	}
}

func TestOnceWarnsOnceOfALowerLimit(t *testing.T) {
	for attemptLimit, wantWarnings := range map[int]int{0: 0, 2: 0, 3: 0, 20: 1} {
		onModel(t, func(s server) {
			orders, _ := s.newOrders(3)
			orders.sendKeys("", "a", "b")
			var log pulltest.Log
			options := ack.Options{AttemptLimit: attemptLimit, Logger: log.Logger()}
			pulltest.Consume(s, orders.source(sqs.SourceOptions{}), options, nil).AwaitHandled(3)
			assert.Equal(s, wantWarnings, log.Count("limit=3"), attemptLimit)
			assert.Equal(s, wantWarnings, log.Count("level="), attemptLimit)
		})
	}
}

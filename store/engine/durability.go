package engine

import "github.com/countersign/countersign/store/driver"

// These queries find what callers acknowledge or send out after a read outside of a transaction. Queries
// that are derived from them are not marked. Neither are those that look for work or count it, so
// that polls and health checks go on while a standby is away.
func init() {
	for _, q := range []*driver.Query{
		&answerByID.Query, &evidenceOf.Query, &occurrenceAt.Query, &keyOf.Query,
		&effectReceiptByKey.Query, &effectReceiptsOf.Query,
		&inboxByID.Query, &inboxOf.Query, &receiptByID.Query, &receiptsOf.Query, &closingOf.Query,
		&historyAfter.Query, &historyPage.Query, &snapshotOf.Query, &latestOf.Query, &listedOwners.Query,
		&outboxOf.Query, &pendingPage.Query, &eventByNumber.Query,
	} {
		q.Durable = true
	}
	for _, w := range []way{allEvents, bySource, byStreamID, byType, byStreamType, bySourceType} {
		w.page.Durable = true
	}
}

package once_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
)

func ExampleEraser() {
	ctx := context.Background()
	db := memory.New()
	message := once.Message{Handler: "print-label", ID: "order-42"}
	label := func(context.Context, *memory.Tx) (string, error) { return "7 Mill Lane", nil }
	fmt.Println(once.Do(ctx, db, message, label))

	_, err := db.EraseAnswer(ctx, once.EraseAnswer{Handler: "print-label", ID: "order-42", Operator: "ada", Reason: "ticket 17"})
	if err != nil {
		log.Fatal(err)
	}

	_, err = once.Do(ctx, db, message, label)
	fmt.Println("erased:", errors.Is(err, once.ErrErased), "acknowledge:", once.AckSafe(err))
	// Output:
	// 7 Mill Lane <nil>
	// erased: true acknowledge: true
}

package model_test

import (
	"fmt"
	"time"

	"github.com/countersign/countersign/ops/model"
)

func ExampleAct_String() {
	at := time.Date(2026, time.March, 1, 9, 30, 0, 0, time.UTC)
	act := model.Act{At: at, Operator: "ann", Action: string(model.Retry), Reason: "the server is back"}
	fmt.Println(act)
	// Output: ann retried it at 2026-03-01 09:30:00 UTC: the server is back
}

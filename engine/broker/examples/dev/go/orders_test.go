// Orders are kept for a week: a test with a broker of its own, and without waiting for a week.
//
//	go test
package orders

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const week = 7 * 24 * time.Hour

// broker lives as long as its test, and at most as long as this process.
type broker struct {
	Kafka, HTTP, Error string
}

func startBroker(t *testing.T, options ...string) broker {
	t.Helper()
	command := exec.Command(cmp.Or(os.Getenv("MILLRACE"), "millrace"), append([]string{"dev"}, options...)...)
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	check(t, err)
	output, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() {
		input.Close()
		command.Wait()
	})
	line, err := bufio.NewReader(output).ReadBytes('\n')
	check(t, err)
	var started broker
	check(t, json.Unmarshal(line, &started))
	if started.Error != "" {
		t.Fatal(started.Error)
	}
	return started
}

// passTime turns the broker's clock. What was due has happened when it returns.
func (b broker) passTime(t *testing.T, by time.Duration) {
	t.Helper()
	body := strings.NewReader(fmt.Sprintf(`{"advance_ms": %d}`, by.Milliseconds()))
	answer, err := http.Post("http://"+b.HTTP+"/dev/clock", "application/json", body)
	check(t, err)
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		t.Fatal(answer.Status)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestOrdersAreKeptForAWeek(t *testing.T) {
	broker := startBroker(t, "--topic", "orders")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.Kafka), kgo.ConsumerGroup("shop"), kgo.ConsumeTopics("orders"),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	check(t, err)
	defer client.Close()

	for number := range 3 {
		record := &kgo.Record{Topic: "orders", Value: fmt.Appendf(nil, "order %d", number)}
		check(t, client.ProduceSync(ctx, record).FirstErr())
	}
	var read []string
	for len(read) < 3 {
		fetches := client.PollFetches(ctx)
		check(t, fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { read = append(read, string(record.Value)) })
	}
	if got := strings.Join(read, ", "); got != "order 0, order 1, order 2" {
		t.Fatalf("read %s", got)
	}

	broker.passTime(t, week+time.Millisecond)
	starts, err := kadm.NewClient(client).ListStartOffsets(ctx, "orders")
	check(t, err)
	if first, _ := starts.Lookup("orders", 0); first.Offset != 3 {
		t.Fatalf("orders are left from offset %d on", first.Offset)
	}
}

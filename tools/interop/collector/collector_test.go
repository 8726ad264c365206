// What the broker sends over OTLP, as the receiver of OpenTelemetry's collector takes it: metrics, the slowest batches as traces,
// and what a Kafka client has told of itself. MILLRACE names the program.
package collector

import (
	"bufio"
	"context"
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer/consumertest"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
)

const (
	records  = 25
	patience = time.Minute
)

func TestTheCollectorTakesWhatTheBrokerSends(t *testing.T) {
	endpoint, metrics, traces := startReceiver(t)
	kafka := startBroker(t, endpoint)
	subscribeToClients(t, kafka)
	producer := connect(t, kafka, kgo.ClientID("till"))
	for range records {
		need(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("x")}).FirstErr())
	}

	until(t, "a counter of all produced records", func() bool {
		counter, found := latest(metrics, "millrace")["millrace_produced_records_total"]
		sum := 0.0
		if found && counter.Sum().IsMonotonic() {
			for _, point := range counter.Sum().DataPoints().All() {
				sum += point.DoubleValue()
			}
		}
		return sum == records
	})
	own := latest(metrics, "millrace")
	if ready := own["millrace_ready"].Gauge().DataPoints().At(0).DoubleValue(); ready != 1 {
		t.Errorf("millrace_ready is %v", ready)
	}
	checkHistogram(t, own["millrace_stage_duration_seconds"].Histogram())

	until(t, "a trace", func() bool { return traces.SpanCount() > 0 })
	checkSpans(t, traces.AllTraces()[0].ResourceSpans().At(0).ScopeSpans().At(0).Spans())

	until(t, "what the producer tells of itself", func() bool {
		for name := range latest(metrics, "till") {
			if strings.HasPrefix(name, "org.apache.kafka.") {
				return true
			}
		}
		return false
	})
}

// checkHistogram wants buckets that add up, and a stage that every batch has passed.
func checkHistogram(t *testing.T, histogram pmetric.Histogram) {
	var most uint64
	for _, point := range histogram.DataPoints().All() {
		var sum uint64
		for _, count := range point.BucketCounts().All() {
			sum += count
		}
		if sum != point.Count() || point.BucketCounts().Len() != point.ExplicitBounds().Len()+1 {
			t.Errorf("%v: %d values in buckets %v", point.Attributes().AsRaw(), point.Count(), point.BucketCounts().AsRaw())
		}
		most = max(most, sum)
	}
	if most < records {
		t.Errorf("no stage has seen more than %d batches", most)
	}
}

// checkSpans wants each stage within the span of its batch.
func checkSpans(t *testing.T, spans ptrace.SpanSlice) {
	batches, stages := map[pcommon.SpanID]ptrace.Span{}, 0
	for _, span := range spans.All() {
		if span.ParentSpanID().IsEmpty() {
			batches[span.SpanID()] = span
			if span.Name() != "produce orders" || span.TraceID().IsEmpty() || time.Since(span.EndTimestamp().AsTime()).Abs() > time.Hour {
				t.Errorf("a batch is %q of trace %v, at %v", span.Name(), span.TraceID(), span.EndTimestamp())
			}
			continue
		}
		stages++
		batch, found := batches[span.ParentSpanID()]
		// The stages are rounded each for itself.
		const rounding = pcommon.Timestamp(time.Microsecond)
		if !found || batch.TraceID() != span.TraceID() || span.StartTimestamp() < batch.StartTimestamp() || span.EndTimestamp() > batch.EndTimestamp()+rounding {
			t.Errorf("stage %q is not within its batch", span.Name())
		}
	}
	if stages == 0 {
		t.Error("no batch has stages")
	}
}

// latest has the last that a service has told of each of its metrics.
func latest(sink *consumertest.MetricsSink, service string) map[string]pmetric.Metric {
	found := map[string]pmetric.Metric{}
	for _, request := range sink.AllMetrics() {
		for _, resource := range request.ResourceMetrics().All() {
			if name, _ := resource.Resource().Attributes().Get("service.name"); name.Str() != service {
				continue
			}
			for _, metric := range resource.ScopeMetrics().At(0).Metrics().All() {
				found[metric.Name()] = metric
			}
		}
	}
	return found
}

func startReceiver(t *testing.T) (string, *consumertest.MetricsSink, *consumertest.TracesSink) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	need(t, err)
	address := free.Addr().String()
	need(t, free.Close())

	factory := otlpreceiver.NewFactory()
	config, settings := factory.CreateDefaultConfig(), receivertest.NewNopSettings(factory.Type())
	need(t, confmap.NewFromStringMap(map[string]any{"protocols::http::endpoint": address}).Unmarshal(config))
	metrics, traces := new(consumertest.MetricsSink), new(consumertest.TracesSink)
	// One receiver serves both.
	_, err = factory.CreateMetrics(t.Context(), settings, config, metrics)
	need(t, err)
	receiver, err := factory.CreateTraces(t.Context(), settings, config, traces)
	need(t, err)
	need(t, receiver.Start(t.Context(), componenttest.NewNopHost()))
	t.Cleanup(func() { need(t, receiver.Shutdown(context.Background())) })
	return "http://" + address, metrics, traces
}

// startBroker returns the address for Kafka's clients.
func startBroker(t *testing.T, endpoint string) string {
	broker := exec.Command(os.Getenv("MILLRACE"), "dev", "--topic", "orders", "--otlp-endpoint", endpoint, "--otlp-interval-ms", "200")
	broker.Stderr = os.Stderr
	input, err := broker.StdinPipe()
	need(t, err)
	output, err := broker.StdoutPipe()
	need(t, err)
	need(t, broker.Start())
	t.Cleanup(func() {
		need(t, input.Close())
		need(t, broker.Wait())
	})
	line, err := bufio.NewReader(output).ReadBytes('\n')
	need(t, err)
	var said struct{ Kafka string }
	if json.Unmarshal(line, &said) != nil || said.Kafka == "" {
		t.Fatalf("the broker says %s", line)
	}
	return said.Kafka
}

// subscribeToClients does what `kafka-client-metrics.sh --alter` does.
func subscribeToClients(t *testing.T, kafka string) {
	const clientMetrics = 16
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: clientMetrics,
		ResourceName: "all",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "metrics", Value: kmsg.StringPtr("*")},
			{Name: "interval.ms", Value: kmsg.StringPtr("200")},
		},
	}}
	answer, err := request.RequestWith(t.Context(), connect(t, kafka))
	need(t, err)
	if code := answer.Resources[0].ErrorCode; code != 0 {
		t.Fatalf("the subscription is refused with %d", code)
	}
}

func connect(t *testing.T, kafka string, more ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(more, kgo.SeedBrokers(kafka))...)
	need(t, err)
	t.Cleanup(client.Close)
	return client
}

func until(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("it never came: %s", what)
		}
	}
}

func need(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

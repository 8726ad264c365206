# Five consumer groups that each read every record.
name: fan-out
topics: 1
partitionsPerTopic: 12
producersPerTopic: 2
producerRate: 10000
keyDistributor: NO_KEY
messageSize: 512
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 2000
subscriptionsPerTopic: 5
consumerPerSubscription: 3
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 2

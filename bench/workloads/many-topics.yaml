# Small keyed records in 1,000 partitions of 50 topics.
name: many-topics
topics: 50
partitionsPerTopic: 20
producersPerTopic: 1
producerRate: 20000
keyDistributor: KEY_ROUND_ROBIN
messageSize: 200
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 2000
subscriptionsPerTopic: 1
consumerPerSubscription: 1
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 2

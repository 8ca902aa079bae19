import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;

import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.StreamsGroupHeartbeatRequestData;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.utils.internals.LogContext;
import org.apache.kafka.coordinator.common.runtime.CoordinatorRecord;
import org.apache.kafka.coordinator.common.runtime.CoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.generated.ConsumerGroupMemberMetadataValue.ClassicMemberMetadata;
import org.apache.kafka.coordinator.group.generated.ConsumerGroupMemberMetadataValue.ClassicProtocol;
import org.apache.kafka.coordinator.group.generated.GroupMetadataKey;
import org.apache.kafka.coordinator.group.generated.GroupMetadataValue;
import org.apache.kafka.coordinator.group.generated.OffsetCommitKey;
import org.apache.kafka.coordinator.group.generated.OffsetCommitValue;
import org.apache.kafka.coordinator.group.generated.LegacyOffsetCommitKey;
import org.apache.kafka.coordinator.group.generated.LegacyOffsetCommitValue;
import org.apache.kafka.coordinator.group.generated.StreamsGroupMemberMetadataValue;
import org.apache.kafka.coordinator.group.generated.StreamsGroupMetadataKey;
import org.apache.kafka.coordinator.group.generated.StreamsGroupMetadataValue;
import org.apache.kafka.coordinator.group.modern.MemberState;
import org.apache.kafka.coordinator.group.modern.consumer.ConsumerGroup;
import org.apache.kafka.coordinator.group.modern.consumer.ConsumerGroupMember;
import org.apache.kafka.coordinator.group.modern.consumer.ResolvedRegularExpression;
import org.apache.kafka.coordinator.group.modern.share.ShareGroup.InitMapValue;
import org.apache.kafka.coordinator.group.modern.share.ShareGroupMember;
import org.apache.kafka.coordinator.group.streams.StreamsGroupMember;
import org.apache.kafka.coordinator.group.streams.TasksTuple;
import org.apache.kafka.coordinator.group.streams.TasksTupleWithEpochs;
import org.apache.kafka.coordinator.share.ShareCoordinatorRecordSerde;
import org.apache.kafka.coordinator.share.ShareGroupOffset;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.server.share.persister.PersisterStateBatch;
import org.apache.kafka.timeline.SnapshotRegistry;

import static org.apache.kafka.coordinator.group.GroupCoordinatorRecordHelpers.*;
import static org.apache.kafka.coordinator.group.streams.StreamsCoordinatorRecordHelpers.*;
import static org.apache.kafka.coordinator.share.ShareCoordinatorRecordHelpers.*;

/** Prints coordinator records as Kafka writes them: a name, the key and the value in hex ("-" for none). */
public class GoldenRecords {
    static final GroupCoordinatorRecordSerde SERDE = new GroupCoordinatorRecordSerde();

    static void print(String name, CoordinatorRecord record) {
        print(name, SERDE, record);
    }

    static void print(String name, CoordinatorRecordSerde serde, CoordinatorRecord record) {
        byte[] value = serde.serializeValue(record);
        HexFormat hex = HexFormat.of();
        System.out.println(name + " " + hex.formatHex(serde.serializeKey(record)) + " "
            + (value == null ? "-" : hex.formatHex(value)));
    }

    static void print(String name, ApiMessage key, ApiMessage value, int version) {
        print(name, CoordinatorRecord.record(key, new ApiMessageAndVersion(value, (short) version)));
    }

    static OffsetCommitKey offsetKey() {
        return new OffsetCommitKey().setGroup("grüße").setTopic("orders").setPartition(7);
    }

    static OffsetCommitValue offset() {
        return new OffsetCommitValue().setOffset(1234567890123L).setMetadata("meta ✓")
            .setCommitTimestamp(1700000000123L);
    }

    static GroupMetadataValue.MemberMetadata member(String id, String instance, int version) {
        GroupMetadataValue.MemberMetadata member = new GroupMetadataValue.MemberMetadata()
            .setMemberId(id).setClientId("client").setClientHost("/10.0.0.1").setSessionTimeout(45000)
            .setSubscription(new byte[] {0, 1, 0, 0, 0, 1, 0, 6, 'o', 'r', 'd', 'e', 'r', 's', -1, -1, -1, -1})
            .setAssignment(new byte[] {9, 8, 7});
        if (version >= 1) member.setRebalanceTimeout(300000);
        if (version >= 3) member.setGroupInstanceId(instance);
        return member;
    }

    public static void main(String[] args) {
        for (int version = 0; version <= 4; version++) {
            OffsetCommitValue value = offset();
            if (version == 1) value.setExpireTimestamp(1700000009999L);
            if (version >= 3) value.setLeaderEpoch(5);
            print("offset-v" + version, offsetKey(), value, version);
        }
        print("offset-v4-topic-id", offsetKey(), offset().setTopicId(new Uuid(1, 2)), 4);
        print("offset-v4-bare", offsetKey(), new OffsetCommitValue().setOffset(0).setMetadata("")
            .setCommitTimestamp(0), 4);
        print("offset-tombstone", CoordinatorRecord.tombstone(offsetKey()));
        print("offset-legacy", new LegacyOffsetCommitKey().setGroup("grüße").setTopic("orders").setPartition(7),
            new LegacyOffsetCommitValue().setOffset(42).setMetadata("m").setCommitTimestamp(1700000000123L), 0);

        for (int version = 0; version <= 4; version++) {
            GroupMetadataValue value = new GroupMetadataValue().setProtocolType("consumer").setGeneration(17)
                .setProtocol("range").setLeader("m-1")
                .setMembers(List.of(member("m-1", null, version), member("m-2", "instance-2", version)));
            if (version >= 2) value.setCurrentStateTimestamp(1700000000123L);
            print("group-v" + version, new GroupMetadataKey().setGroup("grüße"), value, version);
        }
        print("group-v3-empty", new GroupMetadataKey().setGroup("g"), new GroupMetadataValue()
            .setProtocolType("consumer").setGeneration(18).setProtocol(null).setLeader(null)
            .setCurrentStateTimestamp(1700000000456L).setMembers(List.of()), 3);
        print("group-v3-new", new GroupMetadataKey().setGroup("g"), new GroupMetadataValue()
            .setProtocolType("").setGeneration(0).setProtocol(null).setLeader(null)
            .setCurrentStateTimestamp(1700000000456L).setMembers(List.of()), 3);
        print("group-tombstone", CoordinatorRecord.tombstone(new GroupMetadataKey().setGroup("g")));
        printConsumerGroup("grüße");
        printShareGroup("grüße");
        printShareState("grüße");
        printStreamsGroup("grüße");
    }

    static void printConsumerGroup(String group) {
        Uuid orders = new Uuid(1, 2);
        ConsumerGroupMember member = new ConsumerGroupMember.Builder("m-1").setInstanceId("instance-1").setRackId("a")
            .setClientId("client").setClientHost("/10.0.0.1").setSubscribedTopicNames(List.of("orders", "audit"))
            .setSubscribedTopicRegex("pay.*").setRebalanceTimeoutMs(300000).setServerAssignorName("range")
            .setMemberEpoch(9).setPreviousMemberEpoch(7).setState(MemberState.UNREVOKED_PARTITIONS)
            .setAssignedPartitions(Map.of(orders, new TreeMap<>(Map.of(0, 7, 2, 9))))
            .setPartitionsPendingRevocation(Map.of(orders, Map.of(1, 4))).build();
        ConsumerGroupMember bare = new ConsumerGroupMember.Builder("m-2").build();
        ConsumerGroupMember classic = new ConsumerGroupMember.Builder(bare).setClassicMemberMetadata(
            new ClassicMemberMetadata().setSessionTimeoutMs(45000).setSupportedProtocols(
                List.of(new ClassicProtocol().setName("range").setMetadata(new byte[] {9, 8, 7})))).build();
        print("consumer-member", newConsumerGroupMemberSubscriptionRecord(group, member));
        print("consumer-member-bare", newConsumerGroupMemberSubscriptionRecord(group, bare));
        print("consumer-member-classic", newConsumerGroupMemberSubscriptionRecord(group, classic));
        print("consumer-regex", newConsumerGroupRegularExpressionRecord(group, "pay.*",
            new ResolvedRegularExpression(Set.of("payments", "payouts"), 77, 1700000000123L)));
        print("consumer-epoch", newConsumerGroupEpochRecord(group, 10, -123456789012L));
        print("consumer-target", newConsumerGroupTargetAssignmentRecord(group, "m-1",
            Map.of(orders, new TreeSet<>(Set.of(0, 2)))));
        print("consumer-target-epoch", newConsumerGroupTargetAssignmentMetadataRecord(group, 10, 1700000000123L));
        print("consumer-current", newConsumerGroupCurrentAssignmentRecord(group, member));

        ConsumerGroup deleted = new ConsumerGroup(new LogContext(), new SnapshotRegistry(new LogContext()), group);
        deleted.updateMember(member);
        deleted.updateResolvedRegularExpression("pay.*", new ResolvedRegularExpression(Set.of(), 1, 1));
        List<CoordinatorRecord> tombstones = new ArrayList<>();
        deleted.createGroupTombstoneRecords(tombstones);
        for (int at = 0; at < tombstones.size(); at++) print("consumer-tombstone-" + at, tombstones.get(at));
    }

    static void printShareGroup(String group) {
        Uuid orders = new Uuid(1, 2);
        Set<Integer> partitions = new TreeSet<>(Set.of(0, 2));
        ShareGroupMember member = new ShareGroupMember.Builder("m-1").setRackId("a").setClientId("client")
            .setClientHost("/10.0.0.1").setSubscribedTopicNames(List.of("orders", "audit")).setMemberEpoch(9)
            .setPreviousMemberEpoch(7).setState(MemberState.STABLE).setAssignedPartitions(Map.of(orders, partitions))
            .build();
        ShareGroupMember bare = new ShareGroupMember.Builder("m-2").build();
        print("share-member", newShareGroupMemberSubscriptionRecord(group, member));
        print("share-member-bare", newShareGroupMemberSubscriptionRecord(group, bare));
        print("share-epoch", newShareGroupEpochRecord(group, 10, -123456789012L));
        print("share-target-epoch", newShareGroupTargetAssignmentMetadataRecord(group, 10, 1700000000123L));
        print("share-target", newShareGroupTargetAssignmentRecord(group, "m-1", Map.of(orders, partitions)));
        print("share-current", newShareGroupCurrentAssignmentRecord(group, member));
        print("share-partitions", newShareGroupStatePartitionMetadataRecord(group,
            Map.of(orders, new InitMapValue("orders", Set.of(3), 0)),
            Map.of(orders, new InitMapValue("orders", partitions, 0)), Map.of(new Uuid(3, 4), "audit")));
    }

    /** The records of __share_group_state. */
    static void printShareState(String group) {
        Uuid orders = new Uuid(1, 2);
        ShareGroupOffset state = new ShareGroupOffset.Builder().setSnapshotEpoch(3).setStateEpoch(4).setLeaderEpoch(5)
            .setStartOffset(100).setDeliveryCompleteCount(10).setCreateTimestamp(1700000000123L)
            .setWriteTimestamp(1700000000456L).setStateBatches(List.of(
                new PersisterStateBatch(100, 109, (byte) 0, (short) 2),
                new PersisterStateBatch(110, 119, (byte) 2, (short) 1))).build();
        CoordinatorRecordSerde serde = new ShareCoordinatorRecordSerde();
        print("share-state-snapshot", serde, newShareSnapshotRecord(group, orders, 7, state));
        print("share-state-update", serde, newShareUpdateRecord(group, orders, 7, state));
        print("share-state-tombstone", serde, newShareStateTombstoneRecord(group, orders, 7));
    }

    static void printStreamsGroup(String group) {
        StreamsGroupMember bare = StreamsGroupMember.Builder.withDefaults("m-2").build();
        StreamsGroupMember member = StreamsGroupMember.Builder.withDefaults("m-1").setInstanceId("instance-1")
            .setRackId("a").setClientId("client").setClientHost("/10.0.0.1").setRebalanceTimeoutMs(300000)
            .setTopologyEpoch(2).setProcessId("process").setClientTags(Map.of("row", "1", "zone", "b"))
            .setUserEndpoint(new StreamsGroupMemberMetadataValue.Endpoint().setHost("host").setPort(65535))
            .setMemberEpoch(9).setPreviousMemberEpoch(7)
            .setState(org.apache.kafka.coordinator.group.streams.MemberState.UNREVOKED_TASKS)
            .setAssignedTasks(new TasksTupleWithEpochs(Map.of("0", Map.of(0, 7, 2, 9), "1", Map.of(0, 8)),
                Map.of("1", Set.of(1, 2)), Map.of("1", Set.of(3))))
            .setTasksPendingRevocation(new TasksTupleWithEpochs(Map.of("1", Map.of(1, 4)),
                Map.of("1", Set.of(4)), Map.of("1", Set.of(5)))).build();
        print("streams-member", newStreamsGroupMemberRecord(group, member));
        print("streams-member-bare", newStreamsGroupMemberRecord(group, bare));
        print("streams-epoch", new StreamsGroupMetadataKey().setGroupId(group), new StreamsGroupMetadataValue()
            .setEpoch(10).setMetadataHash(-123456789012L).setValidatedTopologyEpoch(2).setLastAssignmentConfigs(List.of(
                new StreamsGroupMetadataValue.LastAssignmentConfig().setKey("num.standby.replicas").setValue("1"))), 0);
        print("streams-target-epoch", newStreamsGroupTargetAssignmentMetadataRecord(group, 10, 1700000000123L));
        print("streams-target", newStreamsGroupTargetAssignmentRecord(group, "m-1",
            new TasksTuple(Map.of("0", Set.of(0, 2), "1", Set.of(0)), Map.of("1", Set.of(1)), Map.of("1", Set.of(3)))));
        print("streams-current", newStreamsGroupCurrentAssignmentRecord(group, member));
        print("streams-current-bare", newStreamsGroupCurrentAssignmentRecord(group, bare));

        var compacted = new StreamsGroupHeartbeatRequestData.KeyValue().setKey("cleanup.policy").setValue("compact");
        var first = new StreamsGroupHeartbeatRequestData.Subtopology().setSubtopologyId("0")
            .setSourceTopics(List.of("orders")).setRepartitionSinkTopics(List.of("repartition"));
        var second = new StreamsGroupHeartbeatRequestData.Subtopology().setSubtopologyId("1")
            .setSourceTopics(List.of("audit"))
            .setRepartitionSourceTopics(List.of(
                new StreamsGroupHeartbeatRequestData.TopicInfo().setName("repartition").setPartitions(6)))
            .setStateChangelogTopics(List.of(new StreamsGroupHeartbeatRequestData.TopicInfo().setName("changelog")
                .setReplicationFactor((short) 3).setTopicConfigs(List.of(compacted))))
            .setCopartitionGroups(List.of(new StreamsGroupHeartbeatRequestData.CopartitionGroup()
                .setSourceTopics(List.of((short) 0)).setRepartitionSourceTopics(List.of((short) 0))));
        print("streams-topology", newStreamsGroupTopologyRecord(group,
            new StreamsGroupHeartbeatRequestData.Topology().setEpoch(2).setSubtopologies(List.of(first, second))));
    }
}

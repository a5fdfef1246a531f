//! Custom options: `option (name) = value;`.

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};

/// Removes them from a file.
pub(super) fn remove(file: &mut FileDescriptorProto) {
    each_of(
        file.options
            .as_mut()
            .map(|options| &mut options.uninterpreted_option),
    );
    file.message_type.iter_mut().for_each(of_message);
    file.enum_type.iter_mut().for_each(of_enum);
    file.extension.iter_mut().for_each(of_field);
    for service in &mut file.service {
        each_of(
            service
                .options
                .as_mut()
                .map(|options| &mut options.uninterpreted_option),
        );
        for method in &mut service.method {
            each_of(
                method
                    .options
                    .as_mut()
                    .map(|options| &mut options.uninterpreted_option),
            );
        }
    }
}

fn of_message(message: &mut DescriptorProto) {
    each_of(
        message
            .options
            .as_mut()
            .map(|options| &mut options.uninterpreted_option),
    );
    message.field.iter_mut().for_each(of_field);
    message.extension.iter_mut().for_each(of_field);
    message.nested_type.iter_mut().for_each(of_message);
    message.enum_type.iter_mut().for_each(of_enum);
    for oneof in &mut message.oneof_decl {
        each_of(
            oneof
                .options
                .as_mut()
                .map(|options| &mut options.uninterpreted_option),
        );
    }
    for range in &mut message.extension_range {
        each_of(
            range
                .options
                .as_mut()
                .map(|options| &mut options.uninterpreted_option),
        );
    }
}

fn of_field(field: &mut FieldDescriptorProto) {
    each_of(
        field
            .options
            .as_mut()
            .map(|options| &mut options.uninterpreted_option),
    );
}

fn of_enum(described: &mut EnumDescriptorProto) {
    each_of(
        described
            .options
            .as_mut()
            .map(|options| &mut options.uninterpreted_option),
    );
    for value in &mut described.value {
        each_of(
            value
                .options
                .as_mut()
                .map(|options| &mut options.uninterpreted_option),
        );
    }
}

fn each_of(options: Option<&mut Vec<UninterpretedOption>>) {
    if let Some(options) = options {
        options.retain(|option| !option.name.first().is_some_and(|part| part.is_extension));
    }
}
